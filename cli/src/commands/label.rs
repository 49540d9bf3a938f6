//! `bossctl label` and `bossctl annotate`: sets and takes away what is written on objects, and nothing else.

use std::collections::BTreeMap;

use boss_client::{Error, PatchOptions, WriteOptions};
use boss_proto::{key::Key, v1};
use serde_json::json;

use super::{
    apply,
    target::{self, Choice},
};
use crate::{
    args,
    failure::{Exit, Failure},
    session::Session,
    terminal,
};

/// Others may write the object between our look and our write; nobody does so for ever.
const ATTEMPTS_MAX: usize = 5;

/// What is written on the objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Note {
    Label,
    Annotation,
}

impl Note {
    fn field(self) -> &'static str {
        match self {
            Note::Label => "labels",
            Note::Annotation => "annotations",
        }
    }

    fn done(self) -> &'static str {
        match self {
            Note::Label => "labeled",
            Note::Annotation => "annotated",
        }
    }

    fn of(self, metadata: &v1::ObjectMeta) -> &BTreeMap<String, String> {
        match self {
            Note::Label => &metadata.labels,
            Note::Annotation => &metadata.annotations,
        }
    }
}

/// Values by their keys; none takes the key away.
type Changes = BTreeMap<String, Option<String>>;

pub(super) async fn run(
    args: &args::Label,
    session: &Session,
    note: Note,
) -> Result<Exit, Failure> {
    let (changes, what) = split(&args.words)?;
    let mut first = None;
    for key in keys(&what, args, session).await? {
        match write(&key, &changes, args, session, note).await {
            Ok(word) => {
                let name = format!("{}/{}", key.kind.plural(), key.name);
                terminal::print(&format!("{name} {word}{}\n", args.dry_run.suffix()));
            }
            Err(failure) => {
                terminal::note(&failure.to_string());
                first = first.or(Some(failure.exit));
            }
        }
    }
    Ok(first.unwrap_or(Exit::Ok))
}

/// Tells changes from the names of objects, which neither hold an equals sign nor end with a hyphen.
fn split(words: &[String]) -> Result<(Changes, Vec<String>), Failure> {
    let mut changes = Changes::new();
    let mut what = Vec::new();
    for word in words {
        let change = match (word.split_once('='), word.strip_suffix('-')) {
            (Some((key, value)), _) => (key, Some(value.to_owned())),
            (None, Some(key)) => (key, None),
            (None, None) => {
                what.push(word.clone());
                continue;
            }
        };
        if change.0.is_empty() || changes.insert(change.0.to_owned(), change.1).is_some() {
            let why = "each key is named once, and not empty";
            return Err(Failure::bad_input(format!("cannot read {word:?}"), why));
        }
    }
    if changes.is_empty() {
        let why = "nothing is to change: name KEY=VALUE, or KEY- to take a key away";
        return Err(Failure::bad_input("cannot tell what to write", why));
    }
    Ok((changes, what))
}

async fn keys(what: &[String], args: &args::Label, session: &Session) -> Result<Vec<Key>, Failure> {
    let keys = Choice::of(what, args.labels.as_deref(), args.all).keys(session).await?;
    keys.iter().try_for_each(|key| target::refuse_namespace(key.kind, session))?;
    Ok(keys)
}

/// What became of the object, in a word.
async fn write(
    key: &Key,
    changes: &Changes,
    args: &args::Label,
    session: &Session,
    note: Note,
) -> Result<&'static str, Failure> {
    let what = || format!("cannot change the {} of {key}", note.field());
    let failed = |error: &Error| Failure::from_client(what(), error);
    let patch = json!({ "metadata": { (note.field()): changes } });
    let mut attempts = 1;
    loop {
        let object = terminal::waiting("asking", session.client.get(key)).await;
        let object = object.map_err(|error| failed(&error))?;
        let metadata = object.metadata().cloned().unwrap_or_default();
        let before = note.of(&metadata);
        if let Some(taken) = taken(before, changes).filter(|_| !args.overwrite) {
            return Err(Failure::new(Exit::Conflict, what(), taken).or_next("--overwrite"));
        }
        if changes.iter().all(|(key, value)| before.get(key) == value.as_ref()) {
            return Ok("unchanged");
        }
        // What stands there must still be what was looked at.
        let preconditions = v1::Preconditions {
            resource_version: Some(metadata.resource_version),
            uid: Some(metadata.uid),
        };
        let write = WriteOptions {
            dry_run: args.dry_run.is_dry(),
            field_manager: "bossctl-label".to_owned(),
        };
        let options = PatchOptions { status: false, preconditions: Some(preconditions), write };
        match terminal::waiting("patching", session.client.patch(key, &patch, &options)).await {
            Ok(object) => {
                apply::warn_if_going(&object);
                return Ok(note.done());
            }
            Err(Error::Conflict { .. }) if attempts < ATTEMPTS_MAX => attempts += 1,
            Err(error) => return Err(failed(&error)),
        }
    }
}

/// The first key that has another value already.
fn taken(before: &BTreeMap<String, String>, changes: &Changes) -> Option<String> {
    changes.iter().find_map(|(key, wanted)| {
        let wanted = wanted.as_ref()?;
        let found = before.get(key)?;
        (wanted != found).then(|| format!("{key} is {found:?} already"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn changes_are_told_from_the_names_of_objects() {
        let (changes, what) = split(&words("pods web app=web role- x/y=a=b-")).unwrap();
        assert_eq!(what, ["pods", "web"]);
        let expected = [("app", Some("web")), ("role", None), ("x/y", Some("a=b-"))];
        let expected = expected.map(|(key, value)| (key.to_owned(), value.map(str::to_owned)));
        assert_eq!(changes, Changes::from(expected));
        for line in ["pods web", "pods web a=1 a=2", "pods web =x", "pods web -"] {
            assert_eq!(split(&words(line)).unwrap_err().exit, Exit::BadInput, "{line}");
        }
    }

    #[test]
    fn a_value_that_is_there_is_not_replaced_by_accident() {
        let before = BTreeMap::from([("a".to_owned(), "1".to_owned())]);
        let wanted = |value: Option<&str>| {
            Changes::from([("a".to_owned(), value.map(str::to_owned)), ("b".to_owned(), None)])
        };
        assert!(taken(&before, &wanted(Some("2"))).is_some());
        assert_eq!(taken(&before, &wanted(Some("1"))), None);
        assert_eq!(taken(&before, &wanted(None)), None);
    }
}
