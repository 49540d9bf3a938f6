//! The parsed CustomResourceDefinitions. The catalog is derived from the objects and is not part of
//! the state hash.

use std::sync::Arc;

use boss_proto::{
    custom::{self, Definition},
    key::Key,
    kind::Kind,
};
use rpds::RedBlackTreeMapSync;

use super::record::Record;

/// The definitions by name, including the built-in one. Clones are cheap.
#[derive(Debug, Clone)]
pub struct Catalog(RedBlackTreeMapSync<String, Arc<Definition>>);

impl Default for Catalog {
    fn default() -> Self {
        let built_in = Definition::built_in();
        Self(RedBlackTreeMapSync::new_sync().insert(built_in.name(), built_in.clone()))
    }
}

impl Catalog {
    /// The definition with this name, such as `widgets.example.com`.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Arc<Definition>> {
        self.0.get(name)
    }

    /// Every definition, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.0.values()
    }

    /// Every built-in and custom kind, in key order.
    pub fn kinds(&self) -> impl Iterator<Item = Kind> {
        Kind::ALL.into_iter().chain(self.iter().map(|definition| definition.kind()))
    }

    /// The definition of a manifest's kind.
    #[must_use]
    pub fn find(&self, api_version: &str, kind: &str) -> Option<&Arc<Definition>> {
        self.iter().find(|definition| definition.defines(api_version, kind))
    }

    /// Resolves the kind of an owner reference.
    #[must_use]
    pub fn owner_kind(&self, text: &str) -> Option<Kind> {
        match custom::split_owner_kind(text) {
            Some([kind, _, group]) => Some(self.find(group, kind)?.kind()),
            None => text.parse().ok(),
        }
    }

    /// Updates the catalog for the change of one object. Other kinds are ignored.
    pub(super) fn change(&mut self, key: &Key, after: Option<&Record>) {
        if key.kind != Kind::CRD {
            return;
        }
        // A clone decodes the stored bytes in place, so the schemas are in memory only once.
        let content =
            after.cloned().and_then(|record| Some(record.object.custom()?.content.clone()));
        match content.and_then(|content| Definition::parse(&content).ok()) {
            Some(definition) => {
                // Interning the name lets requests refer to the kind.
                let name = definition.kind().to_string();
                self.0.insert_mut(name, Arc::new(definition));
            }
            None => {
                self.0.remove_mut(&key.name);
            }
        }
    }
}
