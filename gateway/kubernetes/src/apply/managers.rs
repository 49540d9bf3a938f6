//! Field ownership of one object, and how an apply or an update changes it.

use boss_proto::{API_VERSION, limits::FIELD_MANAGERS_MAX, v1::ManagedFields};
use pbjson_types::Timestamp;
use serde_json::Value;

use super::{
    Conflict, index::Index, lists, merge, ownable_fields, path, path::Path, set::FieldSet,
};

/// The kind of write that a manager performs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    /// Server-side apply: fields that a later manifest omits are removed.
    Apply,
    /// Any other write.
    Update,
}

impl Operation {
    fn as_str(self) -> &'static str {
        match self {
            Self::Apply => "Apply",
            Self::Update => "Update",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
struct Manager {
    name: String,
    operation: Operation,
    time: Option<Timestamp>,
    fields: FieldSet,
}

/// The managers of one object.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Managers(Vec<Manager>);

/// Returns whether `manager` is a subcommand of `tool` that changes a running workload temporarily,
/// such as `bossctl-scale` or `bossctl-rollout`. A later apply overrides it without a conflict.
fn is_subcommand_of(tool: &str, manager: &str) -> bool {
    // kubectl uses this suffix for client-side apply, and transfers those fields after the first
    // server-side apply.
    let is_command = |rest: &str| matches!(rest, "-scale" | "-rollout") && tool != "kubectl";
    manager.strip_prefix(tool).is_some_and(|rest| is_command(rest) || rest == "-client-side-apply")
}

/// Compares two values. Stored objects omit zero values, so a missing live value equals a desired
/// zero value.
fn is_same(desired: Option<&Value>, live: Option<&Value>) -> bool {
    desired == live
        || (live.is_none()
            && desired.is_some_and(|value| *value == false || *value == 0 || *value == ""))
}

impl Managers {
    /// Parses the stored `managedFields`. Entries that cannot be parsed are dropped.
    #[must_use]
    pub fn read(stored: &[ManagedFields]) -> Self {
        let manager = |entry: &ManagedFields| {
            let operation =
                if entry.operation == "Apply" { Operation::Apply } else { Operation::Update };
            let fields = FieldSet::from_text(&entry.fields)?;
            Some(Manager { name: entry.manager.clone(), operation, time: entry.time, fields })
        };
        Self(stored.iter().filter_map(manager).collect())
    }

    /// Returns the `managedFields` to store.
    #[must_use]
    pub fn write(mut self) -> Vec<ManagedFields> {
        self.0.retain(|manager| !manager.fields.is_empty());
        // A client that keeps using new manager names must not bloat the object. The oldest Update
        // managers are dropped first.
        while self.0.len() > FIELD_MANAGERS_MAX {
            let oldest = self
                .0
                .iter()
                .position(|manager| manager.operation == Operation::Update)
                .unwrap_or(0);
            self.0.remove(oldest);
        }
        let entry = |manager: Manager| ManagedFields {
            manager: manager.name,
            operation: manager.operation.as_str().to_owned(),
            api_version: API_VERSION.to_owned(),
            time: manager.time,
            fields: manager.fields.to_text(),
            subresource: String::new(),
        };
        self.0.into_iter().map(entry).collect()
    }

    /// Merges `desired` into `live` for a manager and returns the result, without the fields that
    /// only this manager's previous manifest set. Changing a field of another manager is a
    /// conflict, unless `force` takes it over.
    pub fn apply(
        &mut self,
        name: &str,
        live: &Value,
        desired: &Value,
        force: bool,
        now: Timestamp,
    ) -> Result<Value, Vec<Conflict>> {
        let fields = FieldSet::from_value(&ownable_fields(desired));
        let desired_index = Index::new(desired);
        let live_index = Index::new(live);
        self.split_lists(&live_index);
        let contested = self.conflicts(name, &live_index, &desired_index, &fields);
        let conflicts = contested.iter().filter(|(manager, _)| !is_subcommand_of(name, manager));
        let conflicts: Vec<Conflict> = conflicts
            .map(|(manager, path)| Conflict {
                manager: manager.clone(),
                field: path::display(path),
            })
            .collect();
        if !conflicts.is_empty() && !force {
            return Err(conflicts);
        }
        for (_, path) in &contested {
            self.take_from_others(name, Operation::Apply, path);
        }
        // Fields that this manager previously set with updates now belong to its manifest, and are
        // removed when the manifest drops them: either a later manifest omits them, or this one
        // sets their parent to an empty value.
        let mut emptied = Vec::new();
        if let Some(update_manager) = self.0.iter_mut().find(|update_manager| {
            update_manager.name == name && update_manager.operation == Operation::Update
        }) {
            for path in fields.paths() {
                if desired_index.find(&path).is_some_and(path::is_empty) {
                    emptied.extend(update_manager.fields.paths_within(&path));
                }
                update_manager.fields.remove(&path);
            }
        }
        let reclaimed = self.reclaim_rollout_fields(name, &fields);
        let mut before = self.set(name, Operation::Apply, fields, now);
        emptied.iter().chain(&reclaimed).for_each(|path| before.insert(path));
        let mut merged = merge::overlay(live, desired);
        self.orphaned_fields(&before, &merged).remove_from(&mut merged);
        Ok(merged)
    }

    /// Converts ownership of a whole list, as recorded by an earlier release, into ownership of its
    /// items.
    fn split_lists(&mut self, live: &Index<'_>) {
        for manager in &mut self.0 {
            for path in manager.fields.paths() {
                let Some(path::Element::Field(name)) = path.last() else { continue };
                let Some(list) = live.find(&path).filter(|_| lists::was_atomic(name)) else {
                    continue;
                };
                manager.fields.remove(&path);
                for inner in FieldSet::from_field(name, list).paths() {
                    manager.fields.insert(&[&path[..], &inner[..]].concat());
                }
            }
        }
    }

    /// Reclaims the fields that `set image` and `rollout undo` wrote into a workload, so that
    /// applying a manifest that omits them removes them. List items in which another manager owns a
    /// field are left intact.
    fn reclaim_rollout_fields(&mut self, name: &str, fields: &FieldSet) -> Vec<Path> {
        let is_rollout = |manager: &Manager| {
            manager.name.ends_with("-rollout") && is_subcommand_of(name, &manager.name)
        };
        let Some(index) = self.0.iter().position(is_rollout) else { return Vec::new() };
        let is_owned_by_others = |path: &Path| {
            let item = path.iter().rposition(|step| matches!(step, path::Element::Item(_)));
            item.is_some_and(|end| {
                let mut others =
                    self.0.iter().filter(|other| other.name != name && !is_rollout(other));
                others.any(|other| other.fields.contains_within(&path[..=end]))
            })
        };
        let mut reclaimed = self.0[index].fields.paths();
        reclaimed.retain(|path| {
            !fields.contains(path) && !path::is_restart(path) && !is_owned_by_others(path)
        });
        reclaimed.iter().for_each(|path| self.0[index].fields.remove(path));
        reclaimed
    }

    fn conflicts(
        &self,
        name: &str,
        live: &Index<'_>,
        desired: &Index<'_>,
        fields: &FieldSet,
    ) -> Vec<(String, Path)> {
        let mut conflicts = Vec::new();
        for path in fields.paths() {
            let desired = desired.find(&path);
            // The mere existence of an item is not a conflict; each field that differs inside it is
            // a separate conflict.
            let differs = desired.is_some_and(|desired| !desired.is_object())
                && !is_same(desired, live.find(&path))
                && !path::is_shared_list(&path);
            // An empty list would remove the items of other managers.
            let is_affected = |other: &Manager| match desired {
                Some(desired) if path::is_empty(desired) => other.fields.contains_within(&path),
                _ => other.fields.contains(&path),
            };
            let others = self.0.iter().filter(|other| other.name != name && is_affected(other));
            if differs {
                conflicts.extend(others.map(|other| (other.name.clone(), path.clone())));
            }
        }
        conflicts
    }

    /// Returns the fields to remove from the object: those that the manager owned before and that
    /// now have no owner. An item that is kept retains its merge key, regardless of the key's
    /// owner.
    fn orphaned_fields(&self, before: &FieldSet, merged: &Value) -> FieldSet {
        let merged = Index::new(merged);
        let mut dropped = FieldSet::default();
        for path in before.paths().into_iter().filter(|path| !path::is_merge_key(path)) {
            // A manager that applied an empty value does not own what has been added to it since.
            let has_foreign_content = merged
                .find(&path)
                .is_some_and(|value| !path::is_empty(value) && path::is_shared(&path, value));
            if !self.is_owned(&path) && !has_foreign_content {
                dropped.insert(&path);
                self.add_related_defaults(&path, &mut dropped);
            }
        }
        dropped
    }

    /// Also removes the defaults that were filled in around a removed field. They have no owner and
    /// would otherwise stay forever.
    fn add_related_defaults(&self, path: &[path::Element], dropped: &mut FieldSet) {
        if let Some((path::Element::Field(name), outer)) = path.split_last() {
            for companion in lists::companion_fields(name) {
                let fields = companion.iter().map(|name| path::Element::Field((*name).into()));
                let companion: Vec<_> = outer.iter().cloned().chain(fields).collect();
                if !self.is_owned(&companion) {
                    dropped.insert(&companion);
                }
            }
        }
        for end in 1..path.len() {
            let outer = &path[..end];
            let is_unit = matches!(outer.last(), Some(path::Element::Field(name)) if lists::is_removed_as_unit(name));
            if is_unit && !self.is_owned(outer) {
                return dropped.insert(outer);
            }
        }
    }

    /// Whether any manager owns the field or something inside it.
    fn is_owned(&self, path: &[path::Element]) -> bool {
        self.0.iter().any(|manager| manager.fields.contains_within(path))
    }

    /// Records a write other than an apply: its manager owns the fields that it changed.
    pub fn record_update(&mut self, name: &str, before: &Value, after: &Value, now: Timestamp) {
        let before = ownable_fields(before);
        let after = ownable_fields(after);
        let old = Index::new(&before);
        let new = Index::new(&after);
        self.split_lists(&old);
        let mut owned = self.fields_of(name, Operation::Update);
        let mut has_changed = false;
        for path in FieldSet::from_value(&after).paths() {
            let old_value = old.find(&path);
            let new_value = new.find(&path);
            let differs = old_value.is_none()
                || (new_value.is_some_and(|value| !value.is_object()) && old_value != new_value);
            if differs {
                has_changed = true;
                self.take_from_others(name, Operation::Update, &path);
                owned.insert(&path);
            }
        }
        for path in FieldSet::from_value(&before).paths() {
            if new.find(&path).is_none() {
                has_changed = true;
                self.0.iter_mut().for_each(|manager| manager.fields.remove(&path));
                owned.remove(&path);
            }
        }
        if has_changed {
            self.set(name, Operation::Update, owned, now);
        }
    }

    fn take_from_others(&mut self, name: &str, operation: Operation, path: &[path::Element]) {
        let others =
            self.0.iter_mut().filter(|other| other.name != name || other.operation != operation);
        others.for_each(|other| other.fields.remove(path));
    }

    fn fields_of(&self, name: &str, operation: Operation) -> FieldSet {
        let found =
            self.0.iter().find(|manager| manager.name == name && manager.operation == operation);
        found.map(|manager| manager.fields.clone()).unwrap_or_default()
    }

    /// Replaces a manager's field set and returns the previous one. The timestamp changes only with
    /// the set, so that applying the same manifest again changes nothing.
    fn set(
        &mut self,
        name: &str,
        operation: Operation,
        fields: FieldSet,
        now: Timestamp,
    ) -> FieldSet {
        let time = Some(now);
        match self
            .0
            .iter_mut()
            .find(|manager| manager.name == name && manager.operation == operation)
        {
            Some(manager) if manager.fields == fields => fields,
            Some(manager) => {
                manager.time = time;
                std::mem::replace(&mut manager.fields, fields)
            }
            None => {
                self.0.push(Manager { name: name.to_owned(), operation, time, fields });
                FieldSet::default()
            }
        }
    }
}
