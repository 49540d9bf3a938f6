//! Generates the certificates, keys and tokens of a new cluster.

use std::time::Duration;

use boss_base::{
    clock::{Clock, SystemClock},
    files,
    jwt::{RegisteredClaims, SigningKey},
    pki::{CertificateAuthority, Subject},
    sealing::new_key_line,
};
use boss_proto::{
    ids::{ClusterId, Uid},
    limits::CERTIFICATE_LIFETIME,
};
use serde::Serialize;

use super::{
    Cluster, Error, Node, Server,
    plan::{Host, split_address},
};

/// The name of the initial administrator.
pub const ADMIN: &str = "admin";
/// The group whose members have all permissions.
pub const ADMIN_GROUP: &str = "system:admins";

pub(super) const CA_CERTIFICATE: &str = "pki/ca.crt";
pub(super) const CA_KEY: &str = "pki/ca.key";
pub(super) const TOKEN_KEY: &str = "pki/token.key";
pub(super) const TOKEN_PUBLIC: &str = "pki/token.pub";
pub(super) const ADMIN_TOKEN: &str = "pki/admin.token";
/// The CA key, relative to a server's directory.
pub(super) const SERVER_CA_KEY: &str = "tls/ca.key";
/// The trusted CA bundle, relative to a server's or node's directory.
pub(super) const TRUST_BUNDLE: &str = "tls/ca.crt";
/// The operator's copy of the sealing keys. Each server has its own copy next to its certificate.
pub(super) const SEALING_KEYS: &str = "pki/sealing.keys";
const SEALING_KEYS_HEADER: &str = "# The keys that encrypt secrets, newest first. Secrets in the cluster and its backups cannot be read without\n\
# them: keep a copy, separate from the backups.\n";
const ADMIN_CERTIFICATE: &str = "pki/admin.crt";
const ADMIN_KEY: &str = "pki/admin.key";

pub(super) fn create_ca(cluster: &Cluster) -> Result<CertificateAuthority, Error> {
    let ca = CertificateAuthority::generate(&format!("boss {}", cluster.plan.cluster_id))?;
    cluster.write(CA_CERTIFICATE, ca.cert_pem().as_bytes(), files::PUBLIC)?;
    cluster.write(CA_KEY, ca.key_pem().as_bytes(), files::PRIVATE)?;
    Ok(ca)
}

pub(super) fn create_token_key(cluster: &Cluster) -> Result<SigningKey, Error> {
    let key = SigningKey::generate()?;
    key.save(&cluster.directory.join(TOKEN_KEY))?;
    cluster.write(TOKEN_PUBLIC, key.public_pem().as_bytes(), files::PUBLIC)?;
    Ok(key)
}

pub(super) fn create_sealing_key(cluster: &Cluster) -> Result<(), Error> {
    let text = format!("{SEALING_KEYS_HEADER}{}", new_key_line()?);
    cluster.write(SEALING_KEYS, text.as_bytes(), files::PRIVATE)
}

/// Writes a server's credentials, including the CA key so that it can sign the certificates of
/// joining servers.
pub(super) fn create_server_credentials(
    cluster: &Cluster,
    ca: &CertificateAuthority,
    token_public_pem: &str,
    server: &Server,
) -> Result<(), Error> {
    let certificate = ca.issue(&server_subject(&cluster.plan.cluster_id, server)?)?;
    let tls = |name: &str| format!("{}/tls/{name}", server.folder);
    cluster.write(&tls("server.crt"), certificate.cert_pem.as_bytes(), files::PUBLIC)?;
    cluster.write(&tls("server.key"), certificate.key_pem.as_bytes(), files::PRIVATE)?;
    cluster.write(&tls("ca.crt"), ca.cert_pem().as_bytes(), files::PUBLIC)?;
    cluster.write(
        &format!("{}/{SERVER_CA_KEY}", server.folder),
        ca.key_pem().as_bytes(),
        files::PRIVATE,
    )?;
    if cluster.has_sealing_keys() {
        cluster.write(
            &tls("sealing.keys"),
            cluster.read(SEALING_KEYS)?.as_bytes(),
            files::PRIVATE,
        )?;
    }
    cluster.write(&tls("token.pub"), token_public_pem.as_bytes(), files::PUBLIC)
}

pub(super) fn create_node_credentials(
    cluster: &Cluster,
    ca: &CertificateAuthority,
    node: &Node,
) -> Result<(), Error> {
    let certificate = ca.issue(&node_subject(&cluster.plan.cluster_id, node))?;
    let tls = |name: &str| format!("{}/tls/{name}", node.folder);
    cluster.write(&tls("node.crt"), certificate.cert_pem.as_bytes(), files::PUBLIC)?;
    cluster.write(&tls("node.key"), certificate.key_pem.as_bytes(), files::PRIVATE)?;
    cluster.write(&tls("ca.crt"), ca.cert_pem().as_bytes(), files::PUBLIC)
}

pub(super) fn node_subject(cluster_id: &ClusterId, node: &Node) -> Subject {
    Subject {
        common_name: node.name.clone(),
        uris: vec![format!("boss://{cluster_id}/node/{}", node.name)],
        client_auth: true,
        lifetime: CERTIFICATE_LIFETIME,
        ..Subject::default()
    }
}

pub(super) fn create_admin_credentials(
    cluster: &Cluster,
    ca: &CertificateAuthority,
) -> Result<(), Error> {
    let subject =
        user_subject(&cluster.plan.cluster_id, ADMIN, &[ADMIN_GROUP], CERTIFICATE_LIFETIME);
    let certificate = ca.issue(&subject)?;
    cluster.write(ADMIN_CERTIFICATE, certificate.cert_pem.as_bytes(), files::PUBLIC)?;
    cluster.write(ADMIN_KEY, certificate.key_pem.as_bytes(), files::PRIVATE)
}

/// Builds a server's certificate subject. It includes the hosts of the server's addresses, and
/// `localhost` for loopback.
pub(super) fn server_subject(cluster_id: &ClusterId, server: &Server) -> Result<Subject, Error> {
    let mut subject = Subject {
        common_name: server.name.clone(),
        uris: vec![format!("boss://{cluster_id}/server/{}", server.id)],
        dns_names: vec![boss_proto::SERVER_DNS_NAME.to_owned(), server.name.clone()],
        server_auth: true,
        client_auth: true,
        lifetime: CERTIFICATE_LIFETIME,
        ..Subject::default()
    };
    for address in [&server.api, &server.peer] {
        match split_address(address)?.0 {
            Host::Ip(ip) => {
                push_unique(&mut subject.ip_addresses, ip);
                if ip.is_loopback() {
                    push_unique(&mut subject.dns_names, "localhost".to_owned());
                }
            }
            Host::Name(name) => push_unique(&mut subject.dns_names, name),
        }
    }
    for name in boss_proto::api_service::DNS_NAMES {
        push_unique(&mut subject.dns_names, name.to_owned());
    }
    push_unique(&mut subject.ip_addresses, boss_proto::api_service::ADDRESS.into());
    Ok(subject)
}

fn push_unique<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}

pub(super) fn user_subject(
    cluster_id: &ClusterId,
    user: &str,
    groups: &[&str],
    lifetime: Duration,
) -> Subject {
    Subject {
        common_name: user.to_owned(),
        organizations: groups.iter().map(|&group| group.to_owned()).collect(),
        uris: vec![format!("boss://{cluster_id}/user/{user}")],
        client_auth: true,
        lifetime,
        ..Subject::default()
    }
}

#[derive(Serialize)]
struct Claims<'a> {
    #[serde(flatten)]
    registered: RegisteredClaims,
    name: &'a str,
    groups: &'a [&'a str],
}

pub(super) fn sign_token(
    key: &SigningKey,
    cluster_id: &ClusterId,
    user: &str,
    groups: &[&str],
    lifetime: Duration,
) -> Result<String, Error> {
    let now = SystemClock.unix_seconds();
    let registered = RegisteredClaims {
        iss: "boss".to_owned(),
        aud: cluster_id.to_string(),
        sub: format!("user:{user}"),
        jti: Uid::random().to_string(),
        exp: now.saturating_add(lifetime.as_secs()),
        nbf: now,
        iat: now,
    };
    Ok(key.sign(&Claims { registered, name: user, groups })?)
}
