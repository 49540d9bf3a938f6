//! Selects the objects for a command: by name, from manifests, or by label and field selectors.

use std::path::PathBuf;

use boss_client::Query;
use boss_proto::{key::Key, kind::Kind, v1};

use super::Target;
use crate::{Exit, Failure, Session, manifests, terminal};

/// The object selection given on a command line.
#[derive(Debug, Clone, Copy, Default)]
pub struct ObjectSelection<'a> {
    /// `KIND`, `KIND NAME...` or `KIND/NAME...`.
    pub references: &'a [String],
    /// The manifests whose objects are selected, instead of `references`.
    pub files: &'a [PathBuf],
    /// The label selector.
    pub labels: Option<&'a str>,
    /// The field selector.
    pub fields: Option<&'a str>,
    /// Whether a kind without names selects all its objects.
    pub all: bool,
    /// Whether selectors apply to every namespace, instead of the session's.
    pub all_namespaces: bool,
}

const ACTION: &str = "cannot select objects";

impl<'a> ObjectSelection<'a> {
    /// Builds the selection for a command that takes names, `--selector` and `--all`.
    pub fn new(references: &'a [String], labels: Option<&'a str>, all: bool) -> Self {
        Self { references, labels, all, ..Self::default() }
    }

    /// Returns the keys of the named objects, whether or not they exist, or of those that match the
    /// selectors.
    pub async fn keys(self, session: &Session) -> Result<Vec<Key>, Failure> {
        Ok(self.keys_with_uids(session).await?.into_iter().map(|(key, _)| key).collect())
    }

    /// Like `keys`, but also returns the uid of each object that a selector matched.
    pub async fn keys_with_uids(
        self,
        session: &Session,
    ) -> Result<Vec<(Key, Option<String>)>, Failure> {
        if !self.files.is_empty() {
            let objects = manifests::objects(self.files).into_iter();
            return objects
                .map(|object| Ok((manifests::resolve_key(&mut object?, session)?, None)))
                .collect();
        }
        let has_selector = self.all || self.labels.is_some() || self.fields.is_some();
        let invalid = |reason| Err(Failure::bad_input(ACTION, reason));
        match super::parse(self.references)? {
            Target::Named(_) if has_selector || self.all_namespaces => {
                invalid("names cannot be combined with a selector")
            }
            Target::All(_) if !has_selector => {
                invalid("no name was given: KIND NAME..., -l LABELS or --all")
            }
            Target::Named(named) => Ok(named
                .iter()
                .map(|(kind, name)| (super::key(session, *kind, name), None))
                .collect()),
            Target::All(kinds) => {
                let mut keys = Vec::new();
                for kind in kinds {
                    keys.extend(self.list_matching(kind, session).await?);
                }
                Ok(keys)
            }
        }
    }

    /// Like `keys`, but fails if nothing is selected.
    pub async fn non_empty_keys(self, session: &Session) -> Result<Vec<Key>, Failure> {
        let keys = self.keys(session).await?;
        if keys.is_empty() {
            return Err(Failure::new(Exit::NotFound, ACTION, "no object matches the selector"));
        }
        Ok(keys)
    }

    async fn list_matching(
        self,
        kind: Kind,
        session: &Session,
    ) -> Result<Vec<(Key, Option<String>)>, Failure> {
        let is_cluster_wide = self.all_namespaces || !kind.is_namespaced();
        let query = Query::all(kind)
            .in_namespace(if is_cluster_wide { "" } else { &*session.namespace })
            .labels(self.labels.unwrap_or_default())
            .fields(self.fields.unwrap_or_default());
        let listed = terminal::with_spinner("loading", session.client.list(&query)).await;
        let listed = listed.map_err(|error| {
            Failure::from_client(format!("cannot list {}", kind.plural()), &error)
        })?;
        let identify =
            |object: &v1::Object| Some((object.key()?, Some(object.metadata()?.uid.clone())));
        Ok(listed.objects.iter().filter_map(identify).collect())
    }
}

/// Runs `act` on each object, reporting failures and continuing. Returns the exit code of the first
/// failure.
pub async fn for_each(keys: Vec<Key>, act: impl AsyncFn(&Key) -> Result<(), Failure>) -> Exit {
    let mut first_failure = None;
    for key in &keys {
        if let Err(failure) = act(key).await {
            terminal::note(&failure.to_string());
            first_failure = first_failure.or(Some(failure.exit));
        }
    }
    first_failure.unwrap_or(Exit::Ok)
}
