//! `bossctl explain` and `bossctl api-resources`: describe the kinds and their fields, without
//! contacting a cluster.

use std::fmt::Write;

use boss_proto::{
    API_VERSION,
    kind::Kind,
    kubernetes::{self, Becomes},
    schema::{self, Field, Message, Shape, Type},
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, output, target, terminal};

use super::sandbox_classes;

/// The depth limit of recursive output. No field that users write is nested deeper.
const DEPTH_MAX: usize = 12;

pub(super) fn run(args: &args::Explain) -> Result<Exit, Failure> {
    terminal::print(&explain(&args.path, args.recursive)?);
    Ok(Exit::Ok)
}

/// Prints every kind, with the names that commands accept for it.
pub(super) fn print_kinds() -> Exit {
    let row = |kind: Kind| {
        vec![
            kind.plural().to_owned(),
            kind.short_names().join(","),
            API_VERSION.to_owned(),
            kind.is_namespaced().to_string(),
            kind.to_string(),
        ]
    };
    let headers = ["NAME", "SHORTNAMES", "APIVERSION", "NAMESPACED", "KIND"];
    terminal::print(&output::plain(&headers, &Kind::ALL.map(row)));
    Exit::Ok
}

fn explain(path: &str, is_recursive: bool) -> Result<String, Failure> {
    let action = || format!("cannot explain {path:?}");
    let mut names = path.split('.');
    let first = names.next().unwrap_or_default();
    let is_class = sandbox_classes::is_resource_name(first);
    let (kind, root) = if is_class {
        ("SandboxClass".to_owned(), schema::message("SandboxClassStatus"))
    } else {
        let kind = target::parse_kind(first)?;
        (kind.to_string(), schema::of_kind(kind))
    };
    let mut message =
        root.ok_or_else(|| Failure::new(Exit::Failed, action(), "the kind has no schema"))?;
    let mut field: Option<&Field> = None;
    for name in names {
        let nested = match field {
            Some(field) => message_of(field).ok_or_else(|| {
                Failure::bad_input(action(), format!("{} has no fields", field.name))
            })?,
            None => message,
        };
        message = nested;
        if message.field(name).is_none()
            && let Some(support) = kubernetes::what_becomes(&message.name, name)
        {
            return Ok(format!(
                "KIND:        {kind}\nFIELD:       {name}\n{}",
                format_support(&support)
            ));
        }
        field = Some(message.field(name).ok_or_else(|| {
            let fields: Vec<_> = message.fields.iter().map(|field| &*field.name).collect();
            Failure::bad_input(action(), format!("field {name:?} does not exist"))
                .with_hint(format!("valid fields: {}", fields.join(", ")))
        })?);
    }
    let mut text = format!("KIND:        {kind}\nVERSION:     {API_VERSION}\n");
    let (nested, comment) = match field {
        Some(field) => {
            write_line(&mut text, &format!("FIELD:       {} <{}>", field.name, type_name(field)));
            if let Some(support) = kubernetes::what_becomes(&message.name, &field.name) {
                text.push_str(&format_support(&support));
            }
            (message_of(field), &field.comment)
        }
        None => (Some(message), &message.comment),
    };
    if !comment.is_empty() {
        write_line(&mut text, &format!("DESCRIPTION: {comment}"));
    }
    if is_class && field.is_none() {
        text.push_str(&sandbox_classes::description());
    }
    if let Some(nested) = nested {
        text.push_str("\nFIELDS:\n");
        if is_recursive {
            write_tree(nested, 1, &mut text)
        } else {
            write_fields(nested, &mut text)
        }
    }
    Ok(text)
}

/// Formats how a field of a Kubernetes manifest is supported.
fn format_support(support: &Becomes) -> String {
    let (status, reason) = match support {
        Becomes::Honoured => ("honoured", ""),
        Becomes::WithoutEffect(reason) => ("without effect here", *reason),
        Becomes::Refused(reason) => ("refused", *reason),
    };
    let colon = if reason.is_empty() { "" } else { ": " };
    format!("KUBERNETES:  {status}{colon}{reason}\n")
}

fn write_fields(message: &Message, text: &mut String) {
    for field in &message.fields {
        write_line(text, &format!("  {} <{}>", field.name, type_name(field)));
        if !field.comment.is_empty() {
            write_line(text, &format!("      {}", field.comment));
        }
    }
}

fn write_tree(message: &Message, depth: usize, text: &mut String) {
    for field in &message.fields {
        write_line(text, &format!("{}{} <{}>", "  ".repeat(depth), field.name, type_name(field)));
        if let Some(nested) = message_of(field).filter(|_| depth < DEPTH_MAX) {
            write_tree(nested, depth + 1, text);
        }
    }
}

fn write_line(text: &mut String, line: &str) {
    writeln!(text, "{line}").expect("writing to a string never fails");
}

fn message_of(field: &Field) -> Option<&'static Message> {
    match &field.of {
        Type::Message(name) => schema::message(name),
        _ => None,
    }
}

fn type_name(field: &Field) -> String {
    let name = match &field.of {
        Type::Text => "string",
        Type::Bytes => "base64",
        Type::Bool => "boolean",
        Type::Whole { .. } => "integer",
        Type::Time => "time",
        Type::Message(name) => name.as_str(),
        Type::Other => "other",
    };
    match field.shape {
        Shape::One => name.to_owned(),
        Shape::List => format!("[]{name}"),
        Shape::Map => format!("map[string]{name}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_and_each_field_of_it_are_explained() {
        let pod = explain("pods", false).unwrap();
        assert!(pod.contains("KIND:        Pod") && pod.contains("  spec <PodSpec>"), "{pod}");
        let containers = explain("pod.spec.containers", false).unwrap();
        for line in ["containers <[]Container>", "  command <[]string>"] {
            assert!(containers.contains(line), "{containers}");
        }
        let seconds = explain("po.spec.terminationGracePeriodSeconds", false).unwrap();
        assert!(seconds.contains("<integer>") && seconds.contains("SIGTERM"), "{seconds}");
        let tree = explain("deployment", true).unwrap();
        assert!(tree.contains("\n          image <string>"), "{tree}");
    }

    #[test]
    fn sandbox_classes_are_explained_although_they_are_not_a_kind() {
        let text = explain("sandboxclass", false).unwrap();
        for expected in ["KIND:        SandboxClass", "microvm", "kernelIsolated", "  provider <"] {
            assert!(text.contains(expected), "{text}");
        }
        let field = explain("SandboxClasses.unavailable.count", false).unwrap();
        assert!(field.contains("count <integer>") && !field.contains("microvm"), "{field}");
        assert!(explain("sandboxclass.spec", false).is_err());
    }

    #[test]
    fn the_support_of_kubernetes_fields_is_shown() {
        for (path, expected) in [
            ("pod.spec.nodeSelector", "KUBERNETES:  honoured"),
            ("pod.spec.setHostnameAsFQDN", "KUBERNETES:  without effect here"),
            ("pod.spec.securityContext.seLinuxOptions", "KUBERNETES:  refused: is not supported"),
        ] {
            let text = explain(path, false).unwrap();
            assert!(text.contains(expected), "{text}");
        }
        assert!(!explain("pod.spec.isolation", false).unwrap().contains("KUBERNETES"));
    }

    #[test]
    fn an_unknown_field_is_rejected_with_the_valid_ones() {
        let refused = explain("pod.spec.contaners", false).unwrap_err();
        assert!(refused.hint.unwrap().contains("containers"));
        assert!(explain("pod.spec.hostname.x", false).is_err() && explain("pot", false).is_err());
    }
}
