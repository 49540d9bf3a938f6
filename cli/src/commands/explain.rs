//! `bossctl explain` and `bossctl api-resources`: which objects there are, and what they are made of. Asks no cluster.

use std::fmt::Write;

use boss_proto::{
    API_VERSION,
    kind::Kind,
    kubernetes::{self, Becomes},
    schema::{self, Field, Message, Shape, Type},
};

use super::target;
use crate::{
    args,
    failure::{Exit, Failure},
    output, terminal,
};

/// As deep as anything nests that people write.
const DEPTH_MAX: usize = 12;

pub(super) fn run(args: &args::Explain) -> Result<Exit, Failure> {
    terminal::print(&explain(&args.what, args.recursive)?);
    Ok(Exit::Ok)
}

/// Every kind, with the words that commands take for it.
pub(super) fn kinds() -> Exit {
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

fn explain(what: &str, is_recursive: bool) -> Result<String, Failure> {
    let cannot = || format!("cannot explain {what:?}");
    let mut names = what.split('.');
    let kind = target::kind_of(names.next().unwrap_or_default())?;
    let mut message = schema::of_kind(kind)
        .ok_or_else(|| Failure::new(Exit::Failed, cannot(), "nothing is known of it"))?;
    let mut field: Option<&Field> = None;
    for name in names {
        let inside = match field {
            Some(field) => message_of(field).ok_or_else(|| {
                Failure::bad_input(cannot(), format!("{} has no fields", field.name))
            })?,
            None => message,
        };
        message = inside;
        if message.field(name).is_none()
            && let Some(becomes) = kubernetes::what_becomes(&message.name, name)
        {
            return Ok(format!("KIND:        {kind}\nFIELD:       {name}\n{}", said_of(&becomes)));
        }
        field = Some(message.field(name).ok_or_else(|| {
            let fields: Vec<_> = message.fields.iter().map(|field| &*field.name).collect();
            Failure::bad_input(cannot(), format!("there is no field {name:?}"))
                .or_next(format!("one of {}", fields.join(", ")))
        })?);
    }
    let mut text = format!("KIND:        {kind}\nVERSION:     {API_VERSION}\n");
    let (inside, comment) = match field {
        Some(field) => {
            line(&mut text, &format!("FIELD:       {} <{}>", field.name, type_name(field)));
            if let Some(becomes) = kubernetes::what_becomes(&message.name, &field.name) {
                text.push_str(&said_of(&becomes));
            }
            (message_of(field), &field.comment)
        }
        None => (Some(message), &message.comment),
    };
    if !comment.is_empty() {
        line(&mut text, &format!("DESCRIPTION: {comment}"));
    }
    if let Some(inside) = inside {
        text.push_str("\nFIELDS:\n");
        if is_recursive { tree(inside, 1, &mut text) } else { fields(inside, &mut text) }
    }
    Ok(text)
}

/// What manifests of Kubernetes find.
fn said_of(becomes: &Becomes) -> String {
    let (what, why) = match becomes {
        Becomes::Honoured => ("honoured", ""),
        Becomes::WithoutEffect(why) => ("without effect here", *why),
        Becomes::Refused(why) => ("refused", *why),
    };
    let colon = if why.is_empty() { "" } else { ": " };
    format!("KUBERNETES:  {what}{colon}{why}\n")
}

fn fields(message: &Message, text: &mut String) {
    for field in &message.fields {
        line(text, &format!("  {} <{}>", field.name, type_name(field)));
        if !field.comment.is_empty() {
            line(text, &format!("      {}", field.comment));
        }
    }
}

fn tree(message: &Message, depth: usize, text: &mut String) {
    for field in &message.fields {
        line(text, &format!("{}{} <{}>", "  ".repeat(depth), field.name, type_name(field)));
        if let Some(inside) = message_of(field).filter(|_| depth < DEPTH_MAX) {
            tree(inside, depth + 1, text);
        }
    }
}

fn line(text: &mut String, line: &str) {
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
    fn what_becomes_of_kubernetes_fields_is_said() {
        for (what, said) in [
            ("pod.spec.nodeSelector", "KUBERNETES:  honoured"),
            ("pod.spec.schedulerName", "KUBERNETES:  without effect here"),
            ("pod.spec.securityContext.seLinuxOptions", "KUBERNETES:  refused: cannot be kept"),
        ] {
            let text = explain(what, false).unwrap();
            assert!(text.contains(said), "{text}");
        }
        assert!(!explain("pod.spec.isolation", false).unwrap().contains("KUBERNETES"));
    }

    #[test]
    fn what_is_no_field_is_refused_with_those_that_there_are() {
        let refused = explain("pod.spec.contaners", false).unwrap_err();
        assert!(refused.next.unwrap().contains("containers"));
        assert!(explain("pod.spec.hostname.x", false).is_err() && explain("pot", false).is_err());
    }
}
