//! `bossctl label` and `bossctl annotate`: set and remove the labels or annotations of objects.

use std::collections::BTreeMap;

use boss_client::{Error, PatchOptions, WriteOptions};
use boss_proto::{key::Key, v1};
use bossctl_args as args;
use bossctl_runtime::{
    Exit, Failure, Session,
    target::{self, ObjectSelection},
    terminal,
};
use serde_json::json;

use super::apply;

/// The limit on attempts when another client changes the object between our read and our write.
const ATTEMPTS_MAX: usize = 5;

/// The metadata map to change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MetadataMap {
    Label,
    Annotation,
}

impl MetadataMap {
    fn field(self) -> &'static str {
        match self {
            MetadataMap::Label => "labels",
            MetadataMap::Annotation => "annotations",
        }
    }

    fn past_tense(self) -> &'static str {
        match self {
            MetadataMap::Label => "labeled",
            MetadataMap::Annotation => "annotated",
        }
    }

    fn entries(self, metadata: &v1::ObjectMeta) -> &BTreeMap<String, String> {
        match self {
            MetadataMap::Label => &metadata.labels,
            MetadataMap::Annotation => &metadata.annotations,
        }
    }
}

/// New values by key. `None` removes the key.
type Changes = BTreeMap<String, Option<String>>;

pub(super) async fn run(
    args: &args::Label,
    session: &Session,
    map: MetadataMap,
) -> Result<Exit, Failure> {
    let (changes, targets) = split(&args.arguments)?;
    let mut first_failure = None;
    for key in keys(&targets, args, session).await? {
        match write(&key, &changes, args, session, map).await {
            Ok(status) => {
                let name = format!("{}/{}", key.kind.plural(), key.name);
                terminal::print(&format!("{name} {status}{}\n", args.dry_run.suffix()));
            }
            Err(failure) => {
                terminal::note(&failure.to_string());
                first_failure = first_failure.or(Some(failure.exit));
            }
        }
    }
    Ok(first_failure.unwrap_or(Exit::Ok))
}

/// Separates changes from object names, which neither contain an equals sign nor end with a hyphen.
fn split(args: &[String]) -> Result<(Changes, Vec<String>), Failure> {
    let mut changes = Changes::new();
    let mut targets = Vec::new();
    for arg in args {
        let change = match (arg.split_once('='), arg.strip_suffix('-')) {
            (Some((key, value)), _) => (key, Some(value.to_owned())),
            (None, Some(key)) => (key, None),
            (None, None) => {
                targets.push(arg.clone());
                continue;
            }
        };
        if change.0.is_empty() || changes.insert(change.0.to_owned(), change.1).is_some() {
            let reason = "each key must be non-empty and appear only once";
            return Err(Failure::bad_input(format!("cannot read {arg:?}"), reason));
        }
    }
    if changes.is_empty() {
        let reason = "no change was given: use KEY=VALUE, or KEY- to remove a key";
        return Err(Failure::bad_input("cannot update the metadata", reason));
    }
    Ok((changes, targets))
}

async fn keys(
    targets: &[String],
    args: &args::Label,
    session: &Session,
) -> Result<Vec<Key>, Failure> {
    let keys =
        ObjectSelection::new(targets, args.labels.as_deref(), args.all).keys(session).await?;
    keys.iter().try_for_each(|key| target::reject_namespace(key.kind, session))?;
    Ok(keys)
}

/// Applies the changes to one object, and returns the status word to print.
async fn write(
    key: &Key,
    changes: &Changes,
    args: &args::Label,
    session: &Session,
    map: MetadataMap,
) -> Result<&'static str, Failure> {
    let action = || format!("cannot change the {} of {key}", map.field());
    let failed = |error: &Error| Failure::from_client(action(), error);
    let patch = json!({ "metadata": { (map.field()): changes } });
    let mut attempts = 1;
    loop {
        let object = terminal::with_spinner("querying", session.client.get(key)).await;
        let object = object.map_err(|error| failed(&error))?;
        let metadata = object.metadata().cloned().unwrap_or_default();
        let current = map.entries(&metadata);
        if let Some(conflict) = first_conflict(current, changes).filter(|_| !args.overwrite) {
            return Err(Failure::new(Exit::Conflict, action(), conflict).with_hint("--overwrite"));
        }
        if changes.iter().all(|(key, value)| current.get(key) == value.as_ref()) {
            return Ok("unchanged");
        }
        // The patch applies only to the version that was checked above.
        let preconditions = v1::Preconditions {
            resource_version: Some(metadata.resource_version),
            uid: Some(metadata.uid),
        };
        let write = WriteOptions {
            dry_run: args.dry_run.is_enabled(),
            field_manager: "bossctl-label".to_owned(),
        };
        let options = PatchOptions { status: false, preconditions: Some(preconditions), write };
        match terminal::with_spinner("patching", session.client.patch(key, &patch, &options)).await
        {
            Ok(object) => {
                apply::warn_if_terminating(&object);
                return Ok(map.past_tense());
            }
            Err(Error::Conflict { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
            Err(error) => return Err(failed(&error)),
        }
    }
}

/// Describes the first key that already has a different value.
fn first_conflict(current: &BTreeMap<String, String>, changes: &Changes) -> Option<String> {
    changes.iter().find_map(|(key, desired)| {
        let desired = desired.as_ref()?;
        let existing = current.get(key)?;
        (desired != existing).then(|| format!("{key} already has the value {existing:?}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn changes_are_separated_from_object_names() {
        let (changes, targets) = split(&words("pods web app=web role- x/y=a=b-")).unwrap();
        assert_eq!(targets, ["pods", "web"]);
        let expected = [("app", Some("web")), ("role", None), ("x/y", Some("a=b-"))];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.map(str::to_owned)));
        assert_eq!(changes, Changes::from(expected));
        for line in ["pods web", "pods web a=1 a=2", "pods web =x", "pods web -"] {
            assert_eq!(split(&words(line)).unwrap_err().exit, Exit::BadInput, "{line}");
        }
    }

    #[test]
    fn an_existing_value_is_not_overwritten_by_accident() {
        let before = BTreeMap::from([("a".to_owned(), "1".to_owned())]);
        let desired = |value: Option<&str>| {
            Changes::from([("a".to_owned(), value.map(str::to_owned)), ("b".to_owned(), None)])
        };
        assert!(first_conflict(&before, &desired(Some("2"))).is_some());
        assert_eq!(first_conflict(&before, &desired(Some("1"))), None);
        assert_eq!(first_conflict(&before, &desired(None)), None);
    }
}
