//! The lookup table of one subject's permissions in one scope. A query costs a few lookups
//! regardless of the number of bound roles, and gives the same result as checking every rule.

use std::sync::{Arc, LazyLock};

use ahash::RandomState;
use boss_proto::v1::PolicyRule;
use hashbrown::HashTable;

use super::{
    Attributes,
    grants::Grant,
    roles::{Roles, Version},
    rules::path_matches,
};

/// The wildcard in a rule.
const ALL: &str = "*";

/// Seeded randomly in each process, so that the author of a role cannot choose colliding values.
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

fn hash(text: &str) -> u64 {
    HASHER.hash_one(text)
}

/// A string with its hash, which is computed once for all tables.
#[derive(Debug, Clone, Copy)]
struct HashedStr<'a> {
    text: &'a str,
    hash: u64,
}

impl<'a> HashedStr<'a> {
    fn new(text: &'a str) -> Self {
        Self { text, hash: hash(text) }
    }
}

/// The wildcard and the empty string, which occur in every query.
static WILDCARD: LazyLock<HashedStr<'static>> = LazyLock::new(|| HashedStr::new(ALL));
static EMPTY: LazyLock<HashedStr<'static>> = LazyLock::new(|| HashedStr::new(""));

/// The key of a cell: verb, resource and subresource, as rules name them.
type CellName<'a> = [HashedStr<'a>; 3];

/// The hash of a cell's key.
fn cell_hash([verb, resource, subresource]: CellName<'_>) -> u64 {
    verb.hash ^ resource.hash.rotate_left(21) ^ subresource.hash.rotate_left(42)
}

/// A request, hashed once for all tables that are queried.
#[derive(Debug)]
pub(super) struct Query<'a> {
    verb: &'a str,
    path: &'a str,
    name: HashedStr<'a>,
    /// The hashes and keys of the cells that may allow the request, in lookup order.
    cells: Vec<(u64, CellName<'a>)>,
}

impl<'a> Query<'a> {
    pub(super) fn new(attributes: &Attributes<'a>) -> Self {
        let Attributes { verb, resource, subresource, name, path, .. } = *attributes;
        let all = *WILDCARD;
        let empty = *EMPTY;
        let hashed = |text: &'a str| if text.is_empty() { empty } else { HashedStr::new(text) };
        let requested_verb = hashed(verb);
        let resource = hashed(resource);
        let subresource = hashed(subresource);
        // A plain `*` includes subresources.
        let patterns = [
            [all, empty],
            [resource, subresource],
            [resource, all],
            [all, subresource],
            [all, all],
        ];
        let patterns =
            match (path.is_empty() && !resource.text.is_empty(), subresource.text.is_empty()) {
                (false, _) => &[],
                (true, true) => &patterns[..2],
                (true, false) => &patterns[..],
            };
        let mut cells = Vec::with_capacity(2 * patterns.len());
        for verb in [requested_verb, all] {
            for [resource, subresource] in patterns {
                let name = [verb, *resource, *subresource];
                cells.push((cell_hash(name), name));
            }
        }
        Self { verb, path, name: hashed(name), cells }
    }
}

/// All rules of a set of grants.
#[derive(Debug)]
pub(super) struct Table {
    version: Version,
    cells: HashTable<Cell>,
    /// The non-resource rules: a verb, a path pattern and the reason.
    paths: Vec<Path>,
}

#[derive(Debug)]
struct Path {
    verb: Box<str>,
    pattern: Box<str>,
    reason: Arc<str>,
}

/// The first grant that allows one verb on one resource.
#[derive(Debug)]
struct Cell {
    key_hash: u64,
    name: [Box<str>; 3],
    every_name: Option<Arc<str>>,
    names: HashTable<(Box<str>, Arc<str>)>,
}

impl Cell {
    fn new(name: CellName<'_>) -> Self {
        let key_hash = cell_hash(name);
        let name = name.map(|component| component.text.into());
        Self { key_hash, name, every_name: None, names: HashTable::new() }
    }

    fn has_name(&self, name: CellName<'_>) -> bool {
        self.name.iter().zip(name).all(|(stored, other)| **stored == *other.text)
    }

    fn add(&mut self, names: &[String], reason: &Arc<str>) {
        if names.is_empty() {
            self.every_name.get_or_insert_with(|| reason.clone());
        }
        for name in names {
            let entry = self.names.entry(
                hash(name),
                |(stored, _)| **stored == **name,
                |(stored, _)| hash(stored),
            );
            entry.or_insert_with(|| (name.as_str().into(), reason.clone()));
        }
    }

    fn find_allow_reason(&self, name: HashedStr<'_>) -> Option<&Arc<str>> {
        let by_name = || self.names.find(name.hash, |(stored, _)| **stored == *name.text);
        self.every_name.as_ref().or_else(|| by_name().map(|(_, reason)| reason))
    }
}

impl Table {
    pub(super) fn new<'a>(roles: &Roles, grants: impl Iterator<Item = &'a Grant>) -> Self {
        let mut table =
            Self { version: roles.version().clone(), cells: HashTable::new(), paths: Vec::new() };
        for grant in grants {
            for (_, rule) in roles.rules_of(&grant.role) {
                table.add(rule.effective(), &grant.reason);
            }
        }
        table
    }

    fn add(&mut self, source: &PolicyRule, reason: &Arc<str>) {
        for verb in &source.verbs {
            for resource in &source.resources {
                let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
                self.cell([verb, resource, subresource]).add(&source.resource_names, reason);
            }
            for pattern in &source.non_resource_paths {
                let verb = verb.as_str().into();
                let pattern = pattern.as_str().into();
                self.paths.push(Path { verb, pattern, reason: reason.clone() });
            }
        }
    }

    fn cell(&mut self, name: [&str; 3]) -> &mut Cell {
        let name = name.map(HashedStr::new);
        let entry =
            self.cells.entry(cell_hash(name), |cell| cell.has_name(name), |cell| cell.key_hash);
        entry.or_insert_with(|| Cell::new(name)).into_mut()
    }

    /// Whether the table was built from exactly these roles.
    pub(super) fn is_current(&self, roles: &Roles) -> bool {
        self.version == *roles.version()
    }

    pub(super) fn find_allow_reason(&self, query: &Query<'_>) -> Option<&Arc<str>> {
        if !query.path.is_empty() {
            let verbs = [query.verb, ALL].into_iter();
            let mut paths =
                verbs.flat_map(|verb| self.paths.iter().filter(move |path| *path.verb == *verb));
            return paths
                .find(|path| path_matches(&path.pattern, query.path))
                .map(|path| &path.reason);
        }
        for (key_hash, name) in &query.cells {
            // Compare the strings last, because most matching cells do not allow the requested
            // name.
            let allows = |cell: &Cell| {
                cell.key_hash == *key_hash
                    && cell.find_allow_reason(query.name).is_some()
                    && cell.has_name(*name)
            };
            if let Some(cell) = self.cells.find(*key_hash, allows) {
                return cell.find_allow_reason(query.name);
            }
        }
        None
    }
}
