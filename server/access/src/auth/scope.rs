//! The scope of a sandbox token. Its holder acts as its creator, but only on one pod or Service.

use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{ObjectReference, Revocation},
};
use boss_raft_state::{
    View,
    credentials::{InvalidCredential, SANDBOX_KIND},
};
use serde::{Deserialize, Serialize};

/// The claim of a sandbox token. Servers that do not know it reject the token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    /// The namespace of the pod or Service.
    pub namespace: String,
    /// The name of the pod or Service.
    pub name: String,
    /// The pod's sandbox id, or the Service's uid.
    pub uid: String,
    /// Whether the scope is a Service rather than a pod.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub service: bool,
    /// The port of a link token, which allows only HTTP requests to that port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The name of the Revocation that would revoke the credential with which the token was
    /// created.
    pub parent: String,
}

impl Scope {
    /// Returns the kind of the object that the token is limited to.
    pub fn kind(&self) -> Kind {
        if self.service { Kind::Service } else { Kind::Pod }
    }

    /// Returns the sandbox or Service to which the token is bound.
    pub fn reference(&self) -> ObjectReference {
        let Self { namespace, name, uid, .. } = self.clone();
        let kind = if self.service { Kind::Service.as_str() } else { SANDBOX_KIND };
        ObjectReference { kind: kind.to_owned(), namespace, name, uid }
    }

    /// Returns whether the scope is the object with this key.
    pub fn covers(&self, key: &Key) -> bool {
        key.kind == self.kind() && key.namespace == self.namespace && key.name == self.name
    }

    /// Rejects a token whose parent credential is revoked, for example after a leak. A logout does
    /// not revoke the token: that revocation expires with the login, after which the token would
    /// work again.
    pub fn check_parent(&self, view: &View, expires_at: u64) -> Result<(), InvalidCredential> {
        let record = view.get(&Key::cluster(Kind::Revocation, &*self.parent));
        let spec = record.and_then(|record| Revocation::from_object(&record.object)?.spec.as_ref());
        let outlasts = |seconds: i64| u64::try_from(seconds).is_ok_and(|end| end >= expires_at);
        match spec {
            Some(spec) if spec.expires_at.is_none_or(|end| outlasts(end.seconds)) => {
                Err(InvalidCredential::Token)
            }
            _ => Ok(()),
        }
    }
}
