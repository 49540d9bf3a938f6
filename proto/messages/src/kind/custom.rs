//! Custom kinds. Their names are interned, so that [`Kind`] stays small and `Copy`. Interned names
//! are never freed: stored data adds them, and requests only look them up.

use std::{
    cmp::Ordering,
    collections::HashMap,
    fmt,
    hash::{Hash, Hasher},
    sync::{LazyLock, PoisonError, RwLock},
};

use super::{Kind, NameSyntax, Row, Scope};

/// An index into the interned names. With three bytes, a key prefix still fits in a cache line.
type Id = [u8; 3];

static NAMES: LazyLock<RwLock<Names>> = LazyLock::new(|| {
    let mut names = Names::default();
    names.intern("customresourcedefinitions.apiextensions.k8s.io");
    names.intern("sandboxes.sandbox.fast.io");
    names.intern("sandboxpools.sandbox.fast.io");
    RwLock::new(names)
});

#[derive(Default)]
struct Names {
    ids: HashMap<&'static str, Id>,
    rows: Vec<&'static Row>,
}

impl Names {
    fn intern(&mut self, name: &str) -> Id {
        if let Some(id) = self.ids.get(name) {
            return *id;
        }
        let [low, middle, high, overflow, ..] = self.rows.len().to_le_bytes();
        assert_eq!(overflow, 0, "a process sees fewer than 16 million custom kinds");
        let name: &'static str = name.to_owned().leak();
        self.rows.push(Box::leak(Box::new(Row {
            kind: name,
            plural: name,
            short: &[],
            scope: Scope::Namespace,
            name: NameSyntax::DnsSubdomain,
            groups: vec![name.split_once('.').map_or("", |(_, group)| group)].leak(),
            imported: false,
            status: &["status"],
            scale: &[],
            template: &[],
        })));
        *self.ids.entry(name).or_insert([low, middle, high])
    }
}

/// A kind that a CustomResourceDefinition defines. Only the definition's name identifies it,
/// because a definition can be created again with another scope.
#[derive(Clone, Copy)]
pub struct CustomKind {
    id: Id,
    pub(super) is_namespaced: bool,
}

impl CustomKind {
    pub(super) fn row(self) -> &'static Row {
        let [low, middle, high] = self.id;
        let index = u32::from_le_bytes([low, middle, high, 0]) as usize;
        NAMES.read().unwrap_or_else(PoisonError::into_inner).rows[index]
    }
}

impl Kind {
    /// The kind of CustomResourceDefinitions.
    pub const CRD: Self = Self::Custom(CustomKind { id: [0; 3], is_namespaced: false });
    /// fast-sandbox's Sandbox. The servers reconcile it once its definition is installed.
    pub const FAST_SANDBOX: Self = Self::Custom(CustomKind { id: [1, 0, 0], is_namespaced: true });
    /// fast-sandbox's SandboxPool.
    pub const FAST_POOL: Self = Self::Custom(CustomKind { id: [2, 0, 0], is_namespaced: true });

    /// Returns the kind of the definition `name`, such as `widgets.example.com`, and interns the
    /// name. Servers must use [`Kind::find_custom`] for names from requests.
    #[must_use]
    pub fn custom(name: &str, is_namespaced: bool) -> Self {
        Self::find_custom(name, is_namespaced).unwrap_or_else(|| {
            let id = NAMES.write().unwrap_or_else(PoisonError::into_inner).intern(name);
            Self::Custom(CustomKind { id, is_namespaced })
        })
    }

    /// Returns a custom kind whose name is interned. Its definition may no longer exist.
    #[must_use]
    pub fn find_custom(name: &str, is_namespaced: bool) -> Option<Self> {
        let id = *NAMES.read().unwrap_or_else(PoisonError::into_inner).ids.get(name)?;
        let kind = Self::Custom(CustomKind { id, is_namespaced });
        Some(if kind == Self::CRD { Self::CRD } else { kind })
    }

    /// Whether its objects are stored as JSON: custom objects and their definitions.
    #[must_use]
    pub fn is_custom(self) -> bool {
        matches!(self, Self::Custom(_))
    }
}

impl PartialEq for CustomKind {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for CustomKind {}

impl Hash for CustomKind {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id.hash(state);
    }
}

impl Ord for CustomKind {
    /// Compares names, because ids differ between servers.
    fn cmp(&self, other: &Self) -> Ordering {
        if self == other { Ordering::Equal } else { self.row().kind.cmp(other.row().kind) }
    }
}

impl PartialOrd for CustomKind {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Debug for CustomKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.row().kind)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn custom_kinds_sort_by_name_whatever_the_order_of_interning() {
        let [late, early] = ["z.order.test", "a.order.test"].map(|name| Kind::custom(name, true));
        assert!(Kind::Pod < early && early < late);
    }

    #[test]
    fn parsing_interns_no_name() {
        assert!("a.parse.test".parse::<Kind>().is_err());
        assert_eq!(Kind::find_custom("a.parse.test", true), None);
        let kind = Kind::custom("a.parse.test", false);
        assert_eq!("a.parse.test".parse(), Ok(kind));
    }
}
