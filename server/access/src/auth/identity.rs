//! The identity of an authenticated caller.

use std::{fmt, sync::Arc};

use boss_proto::{
    ids::{NodeName, ServerId},
    peer::v1::Credential,
    raft::v1::Caller,
    v1::ObjectReference,
};
use boss_raft_state::{
    credentials::PresentedCredential,
    rbac::{SERVERS_GROUP, SubjectNames},
};

use super::{Error, Scope};

/// Precedes the name of a controller in its user name.
const CONTROLLER_PREFIX: &str = "system:controller:";

/// An authenticated caller, with the details of its credential.
#[derive(Debug, Clone, PartialEq)]
pub struct Identity {
    /// The user name, as bindings refer to it.
    pub username: String,
    /// A unique id that is never reassigned. It scopes request ids and audit records.
    pub uid: String,
    /// The groups, as bindings refer to them.
    pub groups: Vec<String>,
    /// The authentication method.
    pub method: Method,
    /// The kind of caller.
    pub role: Role,
    /// The expiry of the credential, in seconds since the Unix epoch.
    pub expires_at: u64,
    /// The time by which all credentials with this id have expired, in seconds since the Unix
    /// epoch. One login may produce several tokens, and their revocation must outlast all of them.
    pub id_expires_at: u64,
    /// The `jti` of the token; empty for a certificate.
    pub token_id: String,
    /// The serial of the certificate; empty for a token.
    pub certificate_serial: String,
    /// The generation in the token, or else the issue time in seconds. Used to revoke all of a
    /// subject's credentials before a given generation at once.
    pub generation: u64,
    /// The credential is valid only while these objects exist with the same uids.
    pub bound_to: Vec<ObjectReference>,
    /// The scope of a sandbox token; `None` for any other credential.
    pub scope: Option<Arc<Scope>>,
    /// The credential itself, for forwarding to the leader.
    pub credential: Credential,
}

/// The method of authentication.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// A client certificate signed by the cluster's CA.
    Certificate,
    /// A bearer token.
    Token,
}

impl fmt::Display for Method {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Certificate => "certificate",
            Self::Token => "token",
        })
    }
}

/// The kind of caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// A user or a service account.
    User,
    /// The agent of this node.
    Node(NodeName),
    /// A control-plane replica.
    Server(ServerId),
    /// A controller on the leader that creates objects for users' workloads. No credential has this
    /// role.
    Controller,
}

impl Identity {
    /// Returns the identity that the middleware attached to a request.
    pub fn from_request<T>(request: &tonic::Request<T>) -> Result<Arc<Self>, Error> {
        request.extensions().get::<Arc<Self>>().cloned().ok_or(Error::Missing)
    }

    /// Returns the caller's node, if it is an agent.
    #[must_use]
    pub fn node(&self) -> Option<&NodeName> {
        match &self.role {
            Role::Node(name) => Some(name),
            Role::User | Role::Server(_) | Role::Controller => None,
        }
    }

    /// Returns the identity of a controller. It has the servers' permissions, but policies apply to
    /// its writes as to a user's.
    #[must_use]
    pub fn for_controller(name: &str) -> Self {
        let username = format!("{CONTROLLER_PREFIX}{name}");
        Self {
            uid: username.clone(),
            username,
            groups: vec![SERVERS_GROUP.to_owned()],
            method: Method::Certificate,
            role: Role::Controller,
            expires_at: u64::MAX,
            id_expires_at: u64::MAX,
            token_id: String::new(),
            certificate_serial: String::new(),
            generation: 0,
            bound_to: Vec::new(),
            scope: None,
            credential: Credential::default(),
        }
    }

    /// Whether this is the identity of the named controller.
    pub fn is_controller(&self, name: &str) -> bool {
        self.role == Role::Controller && self.username.strip_prefix(CONTROLLER_PREFIX) == Some(name)
    }

    /// Returns the part of the identity that is recorded in the Raft log.
    #[must_use]
    pub fn caller(&self) -> Caller {
        Caller {
            uid: self.uid.clone(),
            username: self.username.clone(),
            groups: self.groups.clone(),
            token_id: self.token_id.clone(),
            certificate_serial: self.certificate_serial.clone(),
            subject_generation: self.generation,
            bound_to: self.bound_to.clone(),
        }
    }

    /// Returns the user name and groups for RBAC.
    #[must_use]
    pub fn subject_names(&self) -> SubjectNames<'_> {
        SubjectNames { username: &self.username, groups: &self.groups }
    }

    /// Returns the fields that are checked against revocations.
    #[must_use]
    pub fn credential_info(&self) -> PresentedCredential<'_> {
        PresentedCredential {
            uid: &self.uid,
            token_id: &self.token_id,
            certificate_serial: &self.certificate_serial,
            generation: self.generation,
            bound_to: &self.bound_to,
        }
    }

    /// Returns a user without groups, whose bearer token `t` never expires.
    #[must_use]
    pub fn for_tests(username: &str) -> Self {
        Self {
            username: username.into(),
            uid: format!("user:{username}"),
            groups: Vec::new(),
            method: Method::Token,
            role: Role::User,
            expires_at: u64::MAX,
            id_expires_at: u64::MAX,
            token_id: "t".into(),
            certificate_serial: String::new(),
            generation: 0,
            bound_to: Vec::new(),
            scope: None,
            credential: Credential::default(),
        }
    }
}
