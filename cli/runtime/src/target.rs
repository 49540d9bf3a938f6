//! Parses object references such as `pods`, `pods,configmaps`, `pod web db` and
//! `pods/web nodes/n1`. Only the submodules contact the servers.

mod choice;
mod fetch;
mod pod_choice;

use boss_proto::{key::Key, kind::Kind};

pub use self::{
    choice::{ObjectSelection, for_each},
    fetch::{fetch, fetch_at, fetch_pod},
    pod_choice::{best_pod, kind_and_name, pods_of_workload, running_pod},
};
use crate::{Failure, Session};

/// The kinds that `all` expands to: pods, workloads and Services.
const ALL: [Kind; 8] = [
    Kind::Pod,
    Kind::ReplicaSet,
    Kind::Deployment,
    Kind::DaemonSet,
    Kind::StatefulSet,
    Kind::Service,
    Kind::Job,
    Kind::CronJob,
];

/// The objects that a command line refers to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Target {
    /// All objects of these kinds.
    All(Vec<Kind>),
    /// These objects, in this order.
    Named(Vec<(Kind, String)>),
}

/// Parses `KIND`, `KIND NAME...` or `KIND/NAME...`. Several kinds are separated by commas.
pub fn parse(args: &[String]) -> Result<Target, Failure> {
    if args.iter().any(|word| word.contains('/')) {
        let named = args.iter().map(|word| match word.split_once('/') {
            Some((kind, name)) => {
                parse_kind(kind).and_then(|kind| Ok((kind, parse_name(kind, name)?)))
            }
            None => Err(Failure::bad_input(
                format!("cannot read {word:?}"),
                "either all arguments must be KIND/NAME, or none",
            )),
        });
        return Ok(Target::Named(named.collect::<Result<_, _>>()?));
    }
    let Some((kind, names)) = args.split_first() else {
        return Err(Failure::bad_input("cannot parse the arguments", "no kind was given"));
    };
    let mut kinds = Vec::new();
    for word in kind.split(',') {
        match word {
            "all" if names.is_empty() => kinds.extend(ALL),
            word => kinds.push(parse_kind(word)?),
        }
    }
    if names.is_empty() {
        return Ok(Target::All(kinds));
    }
    let named = kinds
        .iter()
        .flat_map(|kind| names.iter().map(move |name| Ok((*kind, parse_name(*kind, name)?))));
    Ok(Target::Named(named.collect::<Result<_, Failure>>()?))
}

/// Returns the single kind, for commands that cannot handle several.
pub fn single_kind(kinds: &[Kind]) -> Result<Kind, Failure> {
    match kinds {
        [kind] => Ok(*kind),
        _ => Err(Failure::bad_input(
            "multiple kinds are not supported",
            "specify one kind at a time",
        )),
    }
}

/// Returns the pod name in `web` or in `pods/web`, the form that `get -o name` prints.
pub fn pod(text: &str) -> Result<String, Failure> {
    named(Kind::Pod, text)
}

/// Returns the name in `NAME` or `KIND/NAME`, where the kind must be the expected one.
pub fn named(expected: Kind, text: &str) -> Result<String, Failure> {
    if !text.contains('/') {
        return Ok(text.to_owned());
    }
    let (kind, name) = parse_one(&[text.to_owned()])?;
    if kind == expected {
        return Ok(name);
    }
    let reason = format!("expected {}, not {}", expected.plural(), kind.plural());
    Err(Failure::bad_input(format!("cannot use {text:?}"), reason))
}

/// Rejects `--namespace` for a cluster-scoped kind. Ignoring it would change or delete more than
/// the user intended.
pub fn reject_namespace(kind: Kind, session: &Session) -> Result<(), Failure> {
    if kind.is_namespaced() || !session.namespace_given {
        return Ok(());
    }
    let reason = format!("{} are not namespaced", kind.plural());
    Err(Failure::bad_input("cannot use --namespace", reason).with_hint("omit the option"))
}

/// Formats the object as command-line arguments, with `-n` if needed.
pub fn to_args(key: &Key, session: &Session) -> String {
    let args = format!("{} {}", key.kind.plural(), key.name);
    let needs_namespace = session.namespace_given || key.namespace != session.namespace;
    if key.kind.is_namespaced() && needs_namespace {
        format!("{args} -n {}", key.namespace)
    } else {
        args
    }
}

/// Parses a reference to exactly one object.
pub fn parse_one(args: &[String]) -> Result<(Kind, String), Failure> {
    match parse(args)? {
        Target::Named(mut named) if named.len() == 1 => Ok(named.remove(0)),
        _ => Err(Failure::bad_input(
            "invalid object reference",
            "exactly one object is required: KIND NAME, or KIND/NAME",
        )),
    }
}

/// Returns the key of the named object, in the session's namespace if the kind is namespaced.
pub fn key(session: &Session, kind: Kind, name: &str) -> Key {
    if kind.is_namespaced() {
        Key::new(kind, &*session.namespace, name)
    } else {
        Key::cluster(kind, name)
    }
}

/// Resolves a kind as users type it: built in or custom, by any of its names.
pub fn parse_kind(text: &str) -> Result<Kind, Failure> {
    let valid_kinds = || Kind::ALL.map(Kind::plural).join(", ");
    // kubectl prints `deployment.apps/web`, and scripts pass that on.
    let is_group = |group: &str| {
        matches!(group.trim_start_matches("v1."), "apps" | "autoscaling" | "batch" | "boss.dev")
            || (group.ends_with(".k8s.io")
                && !boss_proto::custom::is_group(group.trim_start_matches("v1.")))
    };
    let name =
        text.split_once('.').filter(|(_, group)| is_group(group)).map_or(text, |parts| parts.0);
    Kind::from_user(name).map_or_else(|| crate::discovery::kind(text), Ok).map_err(|reason| {
        Failure::bad_input(format!("unknown kind {text:?}"), reason)
            .with_hint(format!("one of {}", valid_kinds()))
    })
}

fn parse_name(kind: Kind, text: &str) -> Result<String, Failure> {
    match kind.check_name(text) {
        Ok(()) => Ok(text.to_owned()),
        Err(problem) => {
            Err(Failure::bad_input(format!("bad name {text:?}"), format!("it {problem}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Exit;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn kinds_and_names_can_be_written_in_two_ways() {
        let named = |list: &[(Kind, &str)]| {
            Target::Named(list.iter().map(|(kind, name)| (*kind, (*name).to_owned())).collect())
        };
        for (line, expected) in [
            ("pods", Target::All(vec![Kind::Pod])),
            ("po,cm", Target::All(vec![Kind::Pod, Kind::ConfigMap])),
            ("po,cm x", named(&[(Kind::Pod, "x"), (Kind::ConfigMap, "x")])),
            ("all,cm", Target::All([&ALL[..], &[Kind::ConfigMap]].concat())),
            ("deployment.apps/web", named(&[(Kind::Deployment, "web")])),
            ("no", Target::All(vec![Kind::Node])),
            ("po web", named(&[(Kind::Pod, "web")])),
            ("Pod web db", named(&[(Kind::Pod, "web"), (Kind::Pod, "db")])),
            ("pods/web node/n1", named(&[(Kind::Pod, "web"), (Kind::Node, "n1")])),
        ] {
            assert_eq!(parse(&words(line)).unwrap(), expected, "{line}");
        }
    }

    #[test]
    fn invalid_references_are_bad_input() {
        for line in [
            "",
            "pots",
            "all web",
            "services.other.example",
            "pods,",
            "pods,,nodes",
            "pods/web db",
            "pods/",
            "pod Web",
            "pods/a/b",
            "../pods x",
        ] {
            assert_eq!(parse(&words(line)).unwrap_err().exit, Exit::BadInput, "{line}");
        }
        assert!(parse_one(&words("pods")).is_err());
        assert!(parse_one(&words("pods a b")).is_err());
        assert!(parse_one(&words("pods/a")).is_ok());
    }

    #[test]
    fn a_pod_can_be_named_with_or_without_its_kind() {
        for text in ["web", "pods/web", "pod/web", "po/web"] {
            assert_eq!(pod(text).unwrap(), "web");
        }
        assert!(pod("nodes/web").is_err() && pod("pods/").is_err());
    }
}
