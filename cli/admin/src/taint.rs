//! `bossctl taint`: adds and removes node taints, which repel pods that do not tolerate them.

use boss_client::{Error, PatchOptions, WriteOptions};
use boss_proto::{
    key::Key,
    kind::Kind,
    v1::{self, Taint, object::Body},
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, target, terminal};
use serde_json::json;

/// The maximum number of attempts when other writers change the node between our read and our
/// write.
const ATTEMPTS_MAX: usize = 5;
const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];

/// One taint argument of the command line.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Change {
    Add(Taint),
    /// Removes a taint. An empty `effect` matches every effect.
    Remove {
        key: String,
        effect: String,
    },
}

pub(super) async fn run(args: &args::Taint, session: &Session) -> Result<Exit, Failure> {
    let (nodes, changes) = split(&args.arguments)?;
    for node in nodes {
        let key = Key::cluster(Kind::Node, target::named(Kind::Node, &node)?);
        let outcome = write(&key, &changes, args, session).await?;
        terminal::print(&format!("nodes/{} {outcome}{}\n", key.name, args.dry_run.suffix()));
    }
    Ok(Exit::Ok)
}

/// Separates node names from changes, which contain a colon or end with a hyphen. Accepts a leading
/// kind, as `kubectl` requires.
fn split(args: &[String]) -> Result<(Vec<String>, Vec<Change>), Failure> {
    let is_change = |word: &&String| word.contains([':', '=']) || word.ends_with('-');
    let (changes, mut nodes): (Vec<&String>, Vec<&String>) = args.iter().partition(is_change);
    if nodes.first().is_some_and(|word| matches!(word.as_str(), "node" | "nodes" | "no")) {
        nodes.remove(0);
    }
    let changes =
        changes.into_iter().map(|word| parse_change(word)).collect::<Result<Vec<_>, _>>()?;
    if nodes.is_empty() || changes.is_empty() {
        let reason = "a node and a taint are required: NODE KEY=VALUE:EFFECT, or NODE KEY:EFFECT-";
        return Err(Failure::bad_input("cannot parse the arguments", reason));
    }
    Ok((nodes.into_iter().cloned().collect(), changes))
}

fn parse_change(word: &str) -> Result<Change, Failure> {
    let invalid = |reason: String| Failure::bad_input(format!("cannot read {word:?}"), reason);
    let parse_effect = |effect: &str| {
        if EFFECTS.contains(&effect) {
            Ok(effect.to_owned())
        } else {
            Err(invalid(format!("the effect must be one of {}", EFFECTS.join(", "))))
        }
    };
    let (key_value, effect) = word.trim_end_matches('-').split_once(':').unwrap_or_default();
    let (key, value) = key_value.split_once('=').unwrap_or((key_value, ""));
    match word.strip_suffix('-') {
        Some(spec) if !spec.contains(':') => {
            let key = spec.split('=').next().unwrap_or_default().to_owned();
            Ok(Change::Remove { key, effect: String::new() })
        }
        _ if key.is_empty() => Err(invalid("write KEY=VALUE:EFFECT".to_owned())),
        Some(_) => Ok(Change::Remove { key: key.to_owned(), effect: parse_effect(effect)? }),
        None => {
            let effect = parse_effect(effect)?;
            Ok(Change::Add(Taint { key: key.to_owned(), value: value.to_owned(), effect }))
        }
    }
}

/// Applies the changes and returns the resulting taints.
fn apply_changes(
    before: &[Taint],
    changes: &[Change],
    may_overwrite: bool,
) -> Result<Vec<Taint>, String> {
    let mut taints = before.to_vec();
    for change in changes {
        match change {
            Change::Add(taint) => {
                let same = |existing: &&mut Taint| {
                    existing.key == taint.key && existing.effect == taint.effect
                };
                match taints.iter_mut().find(same) {
                    Some(existing) if existing == taint => {}
                    Some(existing) if may_overwrite => *existing = taint.clone(),
                    Some(existing) => {
                        return Err(format!(
                            "{} already has the value {:?}",
                            existing.key, existing.value
                        ));
                    }
                    None => taints.push(taint.clone()),
                }
            }
            Change::Remove { key, effect } => {
                let count = taints.len();
                taints.retain(|taint| {
                    taint.key != *key || !(effect.is_empty() || taint.effect == *effect)
                });
                if taints.len() == count {
                    return Err(format!("it has no taint {key}"));
                }
            }
        }
    }
    Ok(taints)
}

async fn write(
    key: &Key,
    changes: &[Change],
    args: &args::Taint,
    session: &Session,
) -> Result<&'static str, Failure> {
    let action = || format!("cannot taint {key}");
    let failed = |error: &Error| Failure::from_client(action(), error);
    let mut attempts = 1;
    loop {
        let object = terminal::with_spinner("loading", session.client.get(key)).await;
        let object = object.map_err(|error| failed(&error))?;
        let before = match &object.body {
            Some(Body::Node(node)) => node.spec.clone().unwrap_or_default().taints,
            _ => Vec::new(),
        };
        let taints = apply_changes(&before, changes, args.overwrite).map_err(|reason| {
            Failure::new(Exit::Conflict, action(), reason).with_hint("--overwrite")
        })?;
        if taints == before {
            return Ok("unchanged");
        }
        let metadata = object.metadata().cloned().unwrap_or_default();
        // Fail if the node changed since it was read.
        let preconditions = v1::Preconditions {
            resource_version: Some(metadata.resource_version),
            uid: Some(metadata.uid),
        };
        let write = WriteOptions {
            dry_run: args.dry_run.is_enabled(),
            field_manager: "bossctl-taint".to_owned(),
        };
        let options = PatchOptions { status: false, preconditions: Some(preconditions), write };
        let taints: Vec<_> = taints
            .iter()
            .map(|taint| json!({ "key": taint.key, "value": taint.value, "effect": taint.effect }))
            .collect();
        let patch = json!({ "spec": { "taints": taints } });
        match terminal::with_spinner("patching", session.client.patch(key, &patch, &options)).await
        {
            Ok(_) => return Ok("tainted"),
            Err(Error::Conflict { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
            Err(error) => return Err(failed(&error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<(Vec<String>, Vec<Change>), Failure> {
        split(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>())
    }

    fn taint(key: &str, value: &str, effect: &str) -> Taint {
        Taint { key: key.to_owned(), value: value.to_owned(), effect: effect.to_owned() }
    }

    #[test]
    fn taints_use_kubectl_syntax() {
        let (nodes, changes) = read("nodes n1 n2 a=b:NoSchedule c:NoExecute- d-").unwrap();
        assert_eq!(nodes, ["n1", "n2"]);
        let remove = |key: &str, effect: &str| Change::Remove {
            key: key.to_owned(),
            effect: effect.to_owned(),
        };
        let add = Change::Add(taint("a", "b", "NoSchedule"));
        assert_eq!(changes, [add, remove("c", "NoExecute"), remove("d", "")]);
        for line in ["n1", "a:NoSchedule", "n1 a=b", "n1 a=b:Never", "n1 :NoSchedule"] {
            assert_eq!(read(line).unwrap_err().exit, Exit::BadInput, "{line}");
        }
    }

    #[test]
    fn replacing_needs_overwrite_and_removing_needs_an_existing_taint() {
        let before = [taint("a", "1", "NoSchedule"), taint("a", "1", "NoExecute")];
        let other = [Change::Add(taint("a", "2", "NoSchedule"))];
        assert!(apply_changes(&before, &other, false).is_err());
        assert_eq!(apply_changes(&before, &other, true).unwrap()[0].value, "2");
        let remove = |key: &str| [Change::Remove { key: key.to_owned(), effect: String::new() }];
        assert_eq!(apply_changes(&before, &remove("a"), false), Ok(Vec::new()));
        assert!(apply_changes(&before, &remove("b"), false).is_err());
    }
}
