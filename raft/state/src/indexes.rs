//! Secondary indexes of objects by selectable fields and by labels. They hold keys, not objects, so
//! a write that changes no indexed value does not touch them. They are derived from the objects and
//! not stored.

use std::{cell::LazyCell, collections::BTreeMap, sync::Arc};

use boss_proto::{
    intent::{PodPhase, SandboxClass},
    key::Key,
    kind::Kind,
    selector::Field,
};
use rpds::HashTrieMapSync;

use super::{objects::Tree, record::Record};

/// The indexed fields. For `spec.nodeName` only unbound pods are indexed here; bound pods have
/// their own index in `nodes`.
const INDEXED: [Field; 7] = [
    Field::Phase,
    Field::Class,
    Field::OwnerUid,
    Field::InvolvedUid,
    Field::InvolvedName,
    Field::NodeName,
    Field::FilesOn,
];

/// The ordered keys of the objects that have one value.
pub(super) type Keys = Tree<Key>;

/// The indexes of all kinds.
#[derive(Debug, Clone)]
pub(super) struct Indexes(HashTrieMapSync<IndexKey, Keys>);

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct IndexKey {
    kind: Kind,
    index_type: IndexType,
    value: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum IndexType {
    Field(Field),
    /// The label has a specific value.
    Label(String),
    /// The label exists. The value in the index key is empty.
    LabelKey(String),
}

impl Default for Indexes {
    fn default() -> Self {
        Self(HashTrieMapSync::new_sync())
    }
}

impl Indexes {
    /// Whether this value of the field is indexed. Those of most pods are not: their index would be
    /// as large as the registry, and would hardly shorten a scan.
    pub(super) fn is_indexed(field: Field, value: &str) -> bool {
        match field {
            Field::NodeName => value.is_empty(),
            Field::Phase => value != PodPhase::Running.as_str(),
            Field::Class => value != SandboxClass::Container.as_str(),
            _ => INDEXED.contains(&field),
        }
    }

    /// The indexed fields, to be looked up in a selector.
    pub(super) fn fields() -> impl Iterator<Item = Field> {
        INDEXED.into_iter()
    }

    /// The objects of a kind with this field value, or `None` if there are none.
    pub(super) fn get(&self, kind: Kind, field: Field, value: &str) -> Option<&Keys> {
        self.0.get(&IndexKey { kind, index_type: IndexType::Field(field), value: value.to_owned() })
    }

    /// The objects of a kind with this label value, or `None` if there are none.
    pub(super) fn with_label(&self, kind: Kind, label: &str, value: &str) -> Option<&Keys> {
        self.0.get(&IndexKey {
            kind,
            index_type: IndexType::Label(label.to_owned()),
            value: value.to_owned(),
        })
    }

    /// The objects of a kind that have the label with any value, or `None` if there are none.
    pub(super) fn with_label_key(&self, kind: Kind, label: &str) -> Option<&Keys> {
        self.0.get(&IndexKey {
            kind,
            index_type: IndexType::LabelKey(label.to_owned()),
            value: String::new(),
        })
    }

    /// Updates the indexes for a change of the object under `key`.
    pub(super) fn change(&mut self, key: &Key, before: Option<&Record>, after: Option<&Record>) {
        // Copy the key once for all indexes, and not at all if the object enters none.
        let shared = LazyCell::new(|| Arc::new(key.clone()));
        let shared = || Arc::clone(&shared);
        for (field, value) in
            values(before).filter(|value| !values(after).any(|other| other == *value))
        {
            self.remove(
                IndexKey {
                    kind: key.kind,
                    index_type: IndexType::Field(field),
                    value: value.to_owned(),
                },
                key,
            );
        }
        for (field, value) in
            values(after).filter(|value| !values(before).any(|other| other == *value))
        {
            self.add(
                IndexKey {
                    kind: key.kind,
                    index_type: IndexType::Field(field),
                    value: value.to_owned(),
                },
                shared(),
            );
        }
        self.change_labels(key, shared, labels(before), labels(after));
    }

    fn change_labels(
        &mut self,
        key: &Key,
        shared: impl Fn() -> Arc<Key>,
        before: &Labels,
        after: &Labels,
    ) {
        if before == after {
            return;
        }
        let index_key = |index_type: fn(String) -> IndexType, label: &str, value: &str| IndexKey {
            kind: key.kind,
            index_type: index_type(label.to_owned()),
            value: value.to_owned(),
        };
        for (label, value) in
            before.iter().filter(|(label, value)| after.get(*label) != Some(value))
        {
            self.remove(index_key(IndexType::Label, label, value), key);
            if !after.contains_key(label) {
                self.remove(index_key(IndexType::LabelKey, label, ""), key);
            }
        }
        for (label, value) in
            after.iter().filter(|(label, value)| before.get(*label) != Some(value))
        {
            self.add(index_key(IndexType::Label, label, value), shared());
            if !before.contains_key(label) {
                self.add(index_key(IndexType::LabelKey, label, ""), shared());
            }
        }
    }

    fn add(&mut self, index_key: IndexKey, key: Arc<Key>) {
        if let Some(keys) = self.0.get_mut(&index_key) {
            keys.insert(key);
        } else {
            let mut keys = Keys::default();
            keys.insert(key);
            self.0.insert_mut(index_key, keys);
        }
    }

    fn remove(&mut self, index_key: IndexKey, key: &Key) {
        let Some(keys) = self.0.get_mut(&index_key) else { return };
        keys.remove(key);
        if keys.is_empty() {
            self.0.remove_mut(&index_key);
        }
    }
}

type Labels = BTreeMap<String, String>;

fn labels(record: Option<&Record>) -> &Labels {
    const NONE: &Labels = &Labels::new();
    record.and_then(|record| record.object.metadata()).map_or(NONE, |metadata| &metadata.labels)
}

/// The indexed field values of an object.
fn values(record: Option<&Record>) -> impl Iterator<Item = (Field, &str)> {
    record.into_iter().flat_map(|record| {
        let fields = INDEXED.into_iter().filter(|field| field.is_of(record.key.kind));
        let all =
            fields.flat_map(|field| field.values(&record.object).map(move |value| (field, value)));
        all.filter(|(field, value)| Indexes::is_indexed(*field, value))
    })
}
