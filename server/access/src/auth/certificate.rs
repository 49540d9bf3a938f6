//! Maps a verified client certificate to an identity, using its single `boss://` URI. A certificate
//! grants nothing by itself: each listener and method checks for the role that it serves.

use boss_base::{pki::CLOCK_SKEW, tls::PeerCertificate};
use boss_proto::{
    ids::{ClusterId, NodeName, ServerId},
    labels,
    peer::v1::{CertificateChain, Credential, credential::Proof},
};
use bytes::Bytes;

use super::{
    AUTHENTICATED_GROUP, Identity, Method, NODES_GROUP, Role, SERVERS_GROUP, check_user_names,
};

const SCHEME: &str = "boss://";

/// The reason why a certificate does not identify a caller.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// The certificate has no `boss://` URI, or several.
    #[error("it must have exactly one boss:// URI, it has {count}")]
    Uris {
        /// The number of such URIs.
        count: usize,
    },
    /// The certificate was issued for another cluster.
    #[error("it is for cluster {cluster_id:?}")]
    OtherCluster {
        /// The cluster id in the URI.
        cluster_id: String,
    },
    /// The URI's path is not `server/ID`, `node/NAME` or `user/NAME`.
    #[error("its URI {uri:?} names no server, node or user")]
    NoRole {
        /// The URI.
        uri: String,
    },
    /// The common name differs from the name in the URI.
    #[error("its common name {common_name:?} is not the name in its URI, {name:?}")]
    CommonName {
        /// The common name of the subject.
        common_name: String,
        /// The name in the URI.
        name: String,
    },
    /// The certificate claims a reserved name or group.
    #[error("{0}")]
    Reserved(String),
    /// A server's certificate was used as a client credential.
    #[error("it belongs to a server, and cannot be used as a client credential")]
    ServerCertificate,
    /// The certificate is unreadable or not signed by a trusted CA. Occurs only where no handshake
    /// has verified it.
    #[error("{0}")]
    Untrusted(String),
}

/// The role and name in a certificate of this cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Principal {
    /// The kind of caller.
    pub role: Role,
    /// The name in the URI.
    pub name: String,
}

impl Principal {
    /// Parses the certificate's single URI of this cluster.
    pub fn from_certificate(
        certificate: &PeerCertificate,
        cluster_id: &ClusterId,
    ) -> Result<Self, Problem> {
        let mut boss_uris = certificate.uris.iter().filter(|uri| uri.starts_with(SCHEME));
        let (Some(uri), None) = (boss_uris.next(), boss_uris.next()) else {
            return Err(Problem::Uris {
                count: certificate.uris.iter().filter(|uri| uri.starts_with(SCHEME)).count(),
            });
        };
        let no_role = || Problem::NoRole { uri: uri.clone() };
        let mut parts = uri[SCHEME.len()..].splitn(3, '/');
        let (Some(cluster), Some(role), Some(name)) = (parts.next(), parts.next(), parts.next())
        else {
            return Err(no_role());
        };
        if cluster != cluster_id.as_str() {
            return Err(Problem::OtherCluster { cluster_id: cluster.to_owned() });
        }
        let role = match role {
            "server" => Role::Server(name.parse::<ServerId>().map_err(|_| no_role())?),
            "node" if labels::check_name(name).is_ok() => Role::Node(NodeName::from(name)),
            "user" => Role::User,
            _ => return Err(no_role()),
        };
        Ok(Self { role, name: name.to_owned() })
    }
}

/// Returns the identity of a verified certificate.
pub(super) fn identify(
    certificate: &PeerCertificate,
    cluster_id: &ClusterId,
) -> Result<Identity, Problem> {
    let Principal { role, name } = Principal::from_certificate(certificate, cluster_id)?;
    let (username, uid, own_groups) = match &role {
        Role::User => {
            check_common_name(certificate, &name)?;
            check_user_names(&name, &certificate.organizations).map_err(Problem::Reserved)?;
            (name.clone(), format!("user:{name}"), certificate.organizations.clone())
        }
        // The organizations of a node or server are ignored: its role alone determines its group.
        Role::Node(_) => {
            (format!("system:node:{name}"), format!("node:{name}"), vec![NODES_GROUP.to_owned()])
        }
        // Controllers never authenticate.
        Role::Controller => {
            return Err(Problem::Reserved("controllers have no certificates".to_owned()));
        }
        Role::Server(id) => {
            (format!("system:server:{id}"), format!("server:{id}"), vec![SERVERS_GROUP.to_owned()])
        }
    };
    let mut groups = own_groups;
    groups.push(AUTHENTICATED_GROUP.to_owned());
    let chain = CertificateChain { certificates: vec![Bytes::copy_from_slice(&certificate.der)] };
    Ok(Identity {
        username,
        uid,
        groups,
        method: Method::Certificate,
        role,
        expires_at: u64::try_from(certificate.not_after).unwrap_or(0),
        id_expires_at: u64::try_from(certificate.not_after).unwrap_or(0),
        token_id: String::new(),
        certificate_serial: certificate.serial.clone(),
        generation: u64::try_from(certificate.not_before)
            .unwrap_or(0)
            .saturating_add(CLOCK_SKEW.as_secs()),
        bound_to: Vec::new(),
        scope: None,
        credential: Credential { proof: Some(Proof::Certificate(chain)) },
    })
}

fn check_common_name(certificate: &PeerCertificate, name: &str) -> Result<(), Problem> {
    if certificate.common_name == name {
        return Ok(());
    }
    Err(Problem::CommonName { common_name: certificate.common_name.clone(), name: name.to_owned() })
}
