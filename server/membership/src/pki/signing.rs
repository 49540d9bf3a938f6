//! Signs certificates with the cluster's CA key, on a server that holds it, and builds the subjects
//! of server certificates. The caller decides the subject; only the key is taken from a request.

use std::{
    fmt,
    net::IpAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use boss_base::{
    files,
    pki::{CertificateAuthority, Subject},
    text,
};
use boss_proto::{
    SERVER_DNS_NAME, api_service,
    ids::{ClusterId, ServerId},
    limits::{NODE_CERTIFICATE_LIFETIME, SERVER_CERTIFICATE_LIFETIME, USER_CERTIFICATE_LIFETIME},
    v1::JoinToken,
};
use boss_raft::{Member, server_uri};

/// The size limit of the CA bundle and key files, far above their normal size.
const FILE_BYTES_MAX: usize = 64 << 10;

/// The lifetimes of issued certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lifetimes {
    /// The lifetime of node certificates.
    pub node: Duration,
    /// The lifetime of server certificates.
    pub server: Duration,
    /// The maximum lifetime of user certificates. Zero disables their renewal.
    pub user: Duration,
}

impl Default for Lifetimes {
    fn default() -> Self {
        Self {
            node: NODE_CERTIFICATE_LIFETIME,
            server: SERVER_CERTIFICATE_LIFETIME,
            user: USER_CERTIFICATE_LIFETIME,
        }
    }
}

/// Signs with the cluster's CA. The files are read for each signature, because an operator may have
/// replaced them.
#[derive(Clone)]
pub struct Signer(Arc<Files>);

struct Files {
    bundle: PathBuf,
    key: PathBuf,
    lifetimes: Lifetimes,
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Signer")
    }
}

impl Signer {
    /// Loads the CA from its key and a bundle that contains its certificate.
    pub fn load(bundle: &Path, key: &Path, lifetimes: Lifetimes) -> Result<Self, String> {
        let signer =
            Self(Arc::new(Files { bundle: bundle.to_owned(), key: key.to_owned(), lifetimes }));
        signer.authority().map(|_| signer)
    }

    fn authority(&self) -> Result<CertificateAuthority, String> {
        let read = |path: &Path| {
            let bytes = files::read_bounded(path, FILE_BYTES_MAX);
            let bytes = bytes.map_err(|error| format!("{}: {error}", path.display()))?;
            text::decode(bytes).map_err(|error| format!("{}: {error}", path.display()))
        };
        let authority = CertificateAuthority::load(&read(&self.0.bundle)?, &read(&self.0.key)?);
        authority.map_err(|error| format!("{}: {error}", self.0.key.display()))
    }

    /// Returns the id of the CA that the key file currently belongs to.
    pub(crate) fn authority_id(&self) -> Result<String, String> {
        let authority = self.authority()?.certificate().map_err(|error| error.to_string())?;
        Ok(authority.id)
    }

    pub(crate) fn lifetimes(&self) -> Lifetimes {
        self.0.lifetimes
    }

    /// Issues a certificate with exactly `subject` for the request's key.
    pub(crate) fn sign(&self, request: &[u8], subject: &Subject) -> Result<String, String> {
        self.authority()?.sign(request, subject).map_err(|error| error_chain(&error))
    }
}

/// Returns the server that redeemed the token, as recorded in the token.
pub(crate) fn joined_member(token: &JoinToken) -> Member {
    let name = token.server_name.clone();
    let peer = token.server_peer_address.clone();
    let api = token.server_api_address.clone();
    Member { id: ServerId(token.server_id), name, peer, api }
}

/// Returns a server's subject, with exactly these names: its role URI, the DNS name shared by all
/// servers, its own name, its hosts, and the names by which pods reach the API.
pub(crate) fn server_subject(
    cluster_id: &ClusterId,
    server: &Member,
    lifetime: Duration,
) -> Subject {
    let mut subject = Subject {
        common_name: server.name.clone(),
        uris: vec![server_uri(cluster_id, server.id)],
        dns_names: vec![SERVER_DNS_NAME.to_owned(), server.name.clone()],
        server_auth: true,
        client_auth: true,
        lifetime,
        ..Subject::default()
    };
    for address in [&server.peer, &server.api] {
        let Some((host, _)) = address.rsplit_once(':') else { continue };
        let host_name = host.trim_start_matches('[').trim_end_matches(']');
        match host_name.parse::<IpAddr>() {
            Ok(ip) => {
                push_unique(&mut subject.ip_addresses, ip);
                if ip.is_loopback() {
                    push_unique(&mut subject.dns_names, "localhost".to_owned());
                }
            }
            Err(_) => push_unique(&mut subject.dns_names, host_name.to_owned()),
        }
    }
    for name in api_service::DNS_NAMES {
        push_unique(&mut subject.dns_names, name.to_owned());
    }
    push_unique(&mut subject.ip_addresses, api_service::ADDRESS.into());
    subject
}

fn push_unique<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}

/// Formats an error and its causes on one line.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        text = format!("{text}: {cause}");
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use boss_base::{
        pki::{self, CertificateRequest},
        tls::PeerCertificate,
    };

    use super::*;

    struct Fixture {
        _dir: tempfile::TempDir,
        signer: Signer,
    }

    fn fixture() -> Fixture {
        let dir = tempfile::tempdir().unwrap();
        let ca = CertificateAuthority::generate("test").unwrap();
        let bundle = dir.path().join("ca.crt");
        let key = dir.path().join("ca.key");
        std::fs::write(&bundle, ca.cert_pem()).unwrap();
        std::fs::write(&key, ca.key_pem()).unwrap();
        let signer = Signer::load(&bundle, &key, Lifetimes::default()).unwrap();
        Fixture { _dir: dir, signer }
    }

    fn subject() -> Subject {
        let token = JoinToken {
            server_id: 4,
            server_name: "new".to_owned(),
            server_peer_address: "10.0.0.4:7401".to_owned(),
            server_api_address: "new.example:7400".to_owned(),
            ..JoinToken::default()
        };
        server_subject(&"c1".into(), &joined_member(&token), SERVER_CERTIFICATE_LIFETIME)
    }

    #[test]
    fn a_server_certificate_has_exactly_the_servers_names() {
        let request = CertificateRequest::generate("new", &[]).unwrap();
        let certificate = fixture().signer.sign(&request.der, &subject()).unwrap();
        let der = pki::certificate_der(&certificate).unwrap();
        let parsed = PeerCertificate::from_der(&der.into()).unwrap();
        assert_eq!(parsed.uris, ["boss://c1/server/4"]);
        assert_eq!(parsed.dns_names[..3], [SERVER_DNS_NAME, "new", "new.example"]);
        assert_eq!(parsed.dns_names[3..], api_service::DNS_NAMES);
    }

    #[test]
    fn a_request_for_foreign_names_is_refused() {
        let request =
            CertificateRequest::generate("new", &["boss://c1/server/1".to_owned()]).unwrap();
        let error = fixture().signer.sign(&request.der, &subject()).unwrap_err();
        assert!(error.contains("boss://c1/server/1"), "{error}");
    }

    #[test]
    fn a_malformed_request_is_rejected() {
        assert!(fixture().signer.sign(b"nonsense", &subject()).is_err());
    }

    #[test]
    fn a_replaced_ca_key_is_used_immediately() {
        let fixture = fixture();
        let before = fixture.signer.authority_id().unwrap();
        let next = CertificateAuthority::generate("next").unwrap();
        let old = std::fs::read_to_string(&fixture.signer.0.bundle).unwrap();
        std::fs::write(&fixture.signer.0.bundle, format!("{old}{}", next.cert_pem())).unwrap();
        assert_eq!(fixture.signer.authority_id().unwrap(), before);
        std::fs::write(&fixture.signer.0.key, next.key_pem()).unwrap();
        assert_eq!(fixture.signer.authority_id().unwrap(), next.certificate().unwrap().id);
    }
}
