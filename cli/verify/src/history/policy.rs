//! Changes to a tenant's permissions and the tenant's requests, as recorded in histories. All of
//! them concern config maps.

use serde::{Deserialize, Serialize};

/// An RBAC verb.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Verb {
    /// Reads one object.
    Get,
    /// Lists the objects of a namespace.
    List,
    /// Creates an object.
    Create,
    /// Replaces an object.
    Update,
}

impl Verb {
    /// All verbs.
    pub const ALL: [Self; 4] = [Self::Get, Self::List, Self::Create, Self::Update];

    /// Returns the verb as it is written in rules.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::List => "list",
            Self::Create => "create",
            Self::Update => "update",
        }
    }

    /// Returns whether the verb is read-only.
    #[must_use]
    pub fn is_read(self) -> bool {
        matches!(self, Self::Get | Self::List)
    }
}

/// One rule of a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rule {
    /// The allowed verbs.
    pub verbs: Vec<Verb>,
    /// The object names that the rule is restricted to, or empty for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub names: Vec<String>,
}

/// The definition of a role.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// The role's own rules.
    #[serde(default)]
    pub rules: Vec<Rule>,
    /// The label by which other cluster roles aggregate this role's rules.
    #[serde(rename = "marked", default, skip_serializing_if = "Option::is_none")]
    pub aggregation_label: Option<String>,
    /// The label of the cluster roles whose own rules this role aggregates.
    #[serde(rename = "gathers", default, skip_serializing_if = "Option::is_none")]
    pub aggregation_selector: Option<String>,
}

/// The namespace and name of a role, a binding or a requested object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectRef {
    /// The namespace, or empty for a cluster-scoped object.
    pub namespace: String,
    /// The object's name.
    pub name: String,
}

/// A change that an administrator makes to a tenant's permissions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "law", rename_all = "lowercase")]
pub enum PolicyChange {
    /// Defines or deletes a role.
    Role {
        /// The role's namespace and name.
        #[serde(rename = "at")]
        object_ref: ObjectRef,
        /// The new definition, or `None` to delete the role.
        #[serde(rename = "says")]
        definition: Option<Role>,
    },
    /// Defines or deletes a binding that grants the tenant a role, in one namespace or
    /// cluster-wide.
    Binding {
        /// The binding's namespace and name.
        #[serde(rename = "at")]
        object_ref: ObjectRef,
        /// The granted role, or `None` to delete the binding.
        #[serde(rename = "gives")]
        granted_role: Option<ObjectRef>,
    },
    /// Revokes all credentials issued to the tenant so far.
    Revoked,
}

/// A request of a tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessRequest {
    /// The requested verb.
    pub verb: Verb,
    /// The target object. The name is empty for a list.
    #[serde(rename = "of")]
    pub target: ObjectRef,
}
