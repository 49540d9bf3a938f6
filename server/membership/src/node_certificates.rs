//! Issues, renews and revokes node certificates on the leader. A join token or the node's current
//! certificate authenticates the request, policy approves it, a server with the CA key signs it,
//! and the registry stores the result under the node's name.

use std::time::Duration;

use boss_base::{
    constant_time,
    pki::{self, RequestContents, Subject},
    tls::PeerCertificate,
};
use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    limits::{CERTIFICATE_REQUEST_BYTES_MAX, REVOCATION_REASON_BYTES_MAX},
    object::Resource,
    peer::v1::SignNodeRequest,
    raft::v1::{Caller, Create, Operation, Update, operation::Action},
    v1::{
        CertificateSigningRequest, JoinNodeRequest, JoinNodeResponse, Object, Preconditions,
        RenewCertificateRequest, RenewCertificateResponse, RevokeCertificatesRequest,
        RevokeCertificatesResponse,
    },
};
use boss_raft_state::{Record, View};
use boss_server_access::{
    auth::Identity,
    error::{Error, write},
};
use bytes::Bytes;

use super::{
    Members,
    on_behalf_of::{Delegation, delegated_caller},
    revocations::Revoker,
    signers::SigningRequest,
    store::{EDITS_MAX, own_caller},
};
use crate::pki::{
    approver::{self, Denied, node_subject},
    record,
    serials::{self, KnownCertificate},
};

impl Members {
    /// Admits a new machine as a node with a join token. Retrying the same request returns the same
    /// result.
    pub(crate) async fn join_node(
        &self,
        request: JoinNodeRequest,
    ) -> Result<JoinNodeResponse, Error> {
        self.check_cluster(&request.cluster_id)?;
        let csr = read_request(&request.certificate_request)?;
        let certificate_request = request.certificate_request.clone();
        let node = self.use_node_token(request, csr).await?;
        let caller = own_caller("certificates");
        let certificate_pem =
            self.certificate_of_node(&caller, &node, &certificate_request).await?;
        Ok(JoinNodeResponse {
            name: node.to_string(),
            certificate_pem,
            authorities_pem: self.authorities_pem(),
            members: self.proto_members(),
        })
    }

    /// Renews a node's certificate, for its own name only. Fails if the current certificate is
    /// revoked before the new one is recorded.
    pub(crate) async fn renew_node(
        &self,
        identity: &Identity,
        request: RenewCertificateRequest,
    ) -> Result<RenewCertificateResponse, Error> {
        let Some(node) = identity.node().filter(|_| !identity.certificate_serial.is_empty()) else {
            return Err(Error::Forbidden(
                "only a node's agent can renew its certificate".to_owned(),
            ));
        };
        let csr = read_request(&request.certificate_request)?;
        let serial = &identity.certificate_serial;
        let caller = delegated_caller(identity);
        self.subject_of_node(node, Some(serial), self.node_lifetime())
            .and_then(|subject| approver::approve(&csr, &subject))
            .map_err(|denied| certificate_denied(node, &denied))?;
        let request = copy_bytes(&request.certificate_request);
        let requested_by = record::requested_by_certificate(serial);
        self.edit_node(&caller, node, |stored| {
            let now_s = self.0.clock.unix_seconds();
            record::check_holder(stored, node, serial, now_s)
                .map_err(|error| Error::Forbidden(error.to_string()))?;
            let previous = stored.and_then(|stored| stored.spec.as_ref());
            if previous.is_some_and(|before| before.request == request) {
                return Ok(None);
            }
            Ok(Some(record::with_request(stored, node, &request, &requested_by, now_s)))
        })
        .await?;
        Ok(RenewCertificateResponse {
            certificate_pem: self.certificate_of_node(&caller, node, &request).await?,
        })
    }

    /// Returns the exact subject of a node's certificate. A renewed certificate continues the
    /// lineage of `previous_serial`.
    fn subject_of_node(
        &self,
        node: &NodeName,
        previous_serial: Option<&str>,
        lifetime: Duration,
    ) -> Result<Subject, Denied> {
        let subject = node_subject(&self.0.cluster_id, node, lifetime);
        match previous_serial {
            Some(serial) => approver::continue_lineage(subject, serial, None),
            None => Ok(subject),
        }
    }

    /// Returns the certificate for the node's request: the stored one, or a newly signed one.
    async fn certificate_of_node(
        &self,
        caller: &Caller,
        node: &NodeName,
        request: &Bytes,
    ) -> Result<String, Error> {
        let sha256 = constant_time::sha256(request);
        let view = self.0.raft.view();
        let existing =
            node_record(&view, node).and_then(|stored| record::certificate_for(stored, &sha256));
        if let Some(pem) = existing {
            return Ok(pem.to_owned());
        }
        let sign_request =
            SignNodeRequest { node_name: node.to_string(), request_sha256: sha256.clone().into() };
        let pem = self.obtain_certificate(&SigningRequest::Node(sign_request)).await?;
        let certificate = read_certificate(&pem)?;
        self.edit_node(caller, node, |stored| {
            let stored = stored.filter(|stored| has_request(stored, request));
            let stored = stored.ok_or_else(|| {
                Error::Aborted(format!(
                    "node {node} has requested another certificate in the meantime"
                ))
            })?;
            Ok(Some(record::with_certificate(stored.clone(), &sha256, &pem, &certificate)))
        })
        .await?;
        Ok(pem)
    }

    /// Signs the request that the registry stores for the node, and no other.
    pub async fn sign_node(&self, request: &SignNodeRequest) -> Result<String, Error> {
        let signer = self.signer()?;
        let node = NodeName::from(request.node_name.clone());
        let view = self.0.raft.linearizable_read().await?;
        let spec = node_record(&view, &node).and_then(|stored| stored.spec.as_ref());
        let spec = spec.ok_or_else(|| {
            Error::NotFound(format!("node {node} has not requested a certificate"))
        })?;
        if !constant_time::equal(&constant_time::sha256(&spec.request), &request.request_sha256) {
            return Err(Error::Aborted(format!(
                "node {node} has requested another certificate in the meantime"
            )));
        }
        let denied = |denied: Denied| certificate_denied(&node, &denied);
        let subject = self
            .subject_of_node(&node, record::renewed_serial(spec), signer.lifetimes().node)
            .map_err(denied)?;
        let revoked = view.subject_generation(&format!("node:{node}"));
        let subject = approver::issued_after(subject, revoked, self.0.clock.unix_seconds());
        approver::approve(&read_request(&spec.request)?, &subject).map_err(denied)?;
        signer.sign(&spec.request, &subject).map_err(Error::Unavailable)
    }

    /// Revokes certificates together with their whole lineages. Once this is acknowledged, no
    /// server accepts them.
    pub(crate) async fn revoke_certificates(
        &self,
        delegation: Delegation<'_>,
        request: &RevokeCertificatesRequest,
    ) -> Result<RevokeCertificatesResponse, Error> {
        // Authorize first, so that a caller who may not revoke learns no serials.
        delegation.txn(&self.0.raft.view(), Vec::new())?;
        check_revocation(request)?;
        let (request, holder) = self.resolve_revocation(request).await?;
        let request = &request;
        let node = self.node_to_revoke(request)?;
        for _ in 0..EDITS_MAX {
            let term = self.leading_term()?;
            let view = self.0.raft.view();
            let now_s = self.0.clock.unix_seconds();
            // Revoking a node's certificate cannot affect a server.
            let must_not_exist = if node.is_none() {
                self.check_quorum_after_revocation(&view, &request.serial).await?
            } else {
                Vec::new()
            };
            let stored_record = node.as_ref().and_then(|node| view.get(&record_key(node)).cloned());
            let stored = stored_record.as_ref().and_then(|stored| as_csr(stored));
            let change = match (&node, &*request.serial) {
                (Some(node), "") => Some(record::revoke_all(stored, node, now_s).0),
                (Some(_), serial) => {
                    stored.and_then(|stored| record::revoke_lineage(stored, serial))
                }
                (None, _) => None,
            };
            let serials = match (&*request.serial, &change) {
                ("", Some(change)) => record::revoked_serials(change),
                ("", None) => Vec::new(),
                (serial, _) => vec![serial.to_owned()],
            };
            let revoked_by = &delegation.identity.username;
            let revoker = Revoker { view: &view, revoked_by, reason: &request.reason, now_s };
            let mut operations: Vec<Operation> =
                change.into_iter().map(|change| upsert(stored_record.as_deref(), change)).collect();
            operations.extend(revoker.revoke_certificates(&serials));
            if let (Some(node), "") = (&node, &*request.serial) {
                operations.extend(revoker.revoke_node(node));
            }
            if operations.is_empty() {
                return Ok(RevokeCertificatesResponse { serials, holder });
            }
            if self
                .propose_delegated(
                    term,
                    Delegation { unchanged: &must_not_exist, ..delegation },
                    &view,
                    operations,
                )
                .await?
            {
                tracing::info!(?node, ?serials, revoked_by, "revoked certificates");
                return Ok(RevokeCertificatesResponse { serials, holder });
            }
        }
        Err(write::Error::KeepsChanging.into())
    }

    fn node_to_revoke(
        &self,
        request: &RevokeCertificatesRequest,
    ) -> Result<Option<NodeName>, Error> {
        let view = self.0.raft.view();
        match &*request.serial {
            "" => {
                let node = NodeName::from(request.node_name.clone());
                let is_known = view.get(&record_key(&node)).is_some()
                    || view.get(&Key::cluster(Kind::Node, node.as_str())).is_some();
                if is_known {
                    Ok(Some(node))
                } else {
                    Err(Error::NotFound(format!("node {node} not found")))
                }
            }
            serial => {
                let holder = node_records(&view)
                    .find(|(_, stored)| record::in_lineage(stored, serial).next().is_some());
                Ok(holder.map(|(node, _)| node))
            }
        }
    }

    /// Expands the request's serial prefix to the full serial, and returns the certificate's
    /// holder.
    async fn resolve_revocation(
        &self,
        request: &RevokeCertificatesRequest,
    ) -> Result<(RevokeCertificatesRequest, String), Error> {
        if request.serial.is_empty() {
            return Ok((request.clone(), format!("node/{}", request.node_name)));
        }
        let certificates = self.known_serials().await;
        let serial = serials::expand(&request.serial, &certificates)?;
        let holder = serials::holder(&serial, &certificates);
        Ok((RevokeCertificatesRequest { serial, ..request.clone() }, holder))
    }

    /// Returns the serials that servers present and that were issued to nodes.
    async fn known_serials(&self) -> Vec<KnownCertificate> {
        let servers = self.describe_all().await.into_iter().filter_map(|(member, response)| {
            let serial = response.ok()?.certificate?.serial;
            Some(KnownCertificate { serial, holder: format!("server/{}", member.id) })
        });
        let view = self.0.raft.view();
        let nodes = node_records(&view).flat_map(|(node, stored)| {
            let holder = format!("node/{node}");
            let serials = record::issued(stored).iter().map(|issued| issued.serial.clone());
            serials.map(move |serial| KnownCertificate { serial, holder: holder.clone() })
        });
        servers.chain(nodes).collect()
    }

    /// Updates a node's certificate record and returns the result. If `edit` returns `None`, the
    /// record is left unchanged.
    async fn edit_node(
        &self,
        caller: &Caller,
        node: &NodeName,
        edit: impl Fn(
            Option<&CertificateSigningRequest>,
        ) -> Result<Option<CertificateSigningRequest>, Error>,
    ) -> Result<Option<CertificateSigningRequest>, Error> {
        for _ in 0..EDITS_MAX {
            let term = self.leading_term()?;
            let view = self.0.raft.view();
            let stored = view.get(&record_key(node)).cloned();
            let before = stored.as_ref().and_then(|stored| as_csr(stored));
            let Some(changed) = edit(before)? else { return Ok(before.cloned()) };
            if before == Some(&changed) {
                return Ok(Some(changed));
            }
            let operation = upsert(stored.as_deref(), changed.clone());
            let action = operation.action;
            let preconditions = operation.preconditions;
            let Some(action) = action else { return Err(write::Error::KeepsChanging.into()) };
            if self.propose(term, caller, action, preconditions).await? {
                return Ok(Some(changed));
            }
        }
        Err(write::Error::KeepsChanging.into())
    }
}

/// Checks that the request names exactly one well-formed target.
fn check_revocation(request: &RevokeCertificatesRequest) -> Result<(), Error> {
    if request.reason.len() > REVOCATION_REASON_BYTES_MAX {
        let problem = format!("is longer than {REVOCATION_REASON_BYTES_MAX} bytes");
        return Err(Error::invalid("reason", problem, ""));
    }
    let (problem, hint) = match (&*request.serial, &*request.node_name) {
        ("", "") => ("is missing", "name a serial or a node"),
        ("", _) => return Ok(()),
        (serial, "") => {
            let is_digit = |digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f');
            if serial.len() <= SERIAL_LEN_MAX && serial.bytes().all(is_digit) {
                return Ok(());
            }
            ("is not a serial in lower-case hexadecimal", "")
        }
        (_, _) => ("cannot be combined with a node", "name one of them"),
    };
    Err(Error::invalid("serial", problem, hint))
}

/// The maximum length of a serial in hexadecimal: 20 bytes and a leading zero byte.
const SERIAL_LEN_MAX: usize = 42;

/// Returns the key of a node's certificate record.
pub(crate) fn record_key(node: &NodeName) -> Key {
    Key::cluster(Kind::CertificateSigningRequest, node.as_str())
}

/// Returns a node's certificate record.
pub(crate) fn node_record<'a>(
    view: &'a View,
    node: &NodeName,
) -> Option<&'a CertificateSigningRequest> {
    view.get(&record_key(node)).and_then(|stored| as_csr(stored))
}

/// Returns the certificate records of all nodes.
pub(crate) fn node_records(
    view: &View,
) -> impl Iterator<Item = (NodeName, &CertificateSigningRequest)> {
    let records = view.list(Kind::CertificateSigningRequest, None);
    records.filter_map(|stored| Some((NodeName::from(stored.key.name.clone()), as_csr(stored)?)))
}

fn as_csr(record: &Record) -> Option<&CertificateSigningRequest> {
    CertificateSigningRequest::from_object(&record.object)
}

fn has_request(stored: &CertificateSigningRequest, request: &Bytes) -> bool {
    stored.spec.as_ref().is_some_and(|spec| spec.request == *request)
}

fn update(record: &Record, object: impl Into<Object>) -> Operation {
    let action = Some(Action::Update(Update { object: Some(object.into()) }));
    let preconditions =
        Some(Preconditions { resource_version: Some(record.revision.0), uid: None });
    Operation { action, preconditions, ..Operation::default() }
}

pub(crate) fn upsert(existing: Option<&Record>, object: impl Into<Object>) -> Operation {
    match existing {
        Some(record) => update(record, object),
        None => {
            let action = Some(Action::Create(Create { object: Some(object.into()) }));
            Operation { action, ..Operation::default() }
        }
    }
}

/// Copies the bytes, so that a log or cache does not pin the connection's buffer.
pub(super) fn copy_bytes(request: &Bytes) -> Bytes {
    Bytes::copy_from_slice(request)
}

/// Parses a certificate request and verifies its self-signature.
pub(crate) fn read_request(request: &[u8]) -> Result<RequestContents, Error> {
    check_request_len(request)?;
    RequestContents::read(request).map_err(|error| invalid_request(error.to_string()))
}

/// Checks the size of a certificate request. Call it before any other processing.
pub(crate) fn check_request_len(request: &[u8]) -> Result<(), Error> {
    if request.len() <= CERTIFICATE_REQUEST_BYTES_MAX {
        return Ok(());
    }
    Err(invalid_request(format!(
        "has {} bytes, the limit is {CERTIFICATE_REQUEST_BYTES_MAX}",
        request.len()
    )))
}

fn certificate_denied(node: &NodeName, denied: &Denied) -> Error {
    Error::Forbidden(format!("certificate request of node {node} denied: {denied}"))
}

fn invalid_request(problem: String) -> Error {
    Error::invalid("certificateRequest", problem, "send PKCS#10 in DER")
}

pub(crate) fn read_certificate(pem: &str) -> Result<PeerCertificate, Error> {
    let unusable = |problem: String| {
        Error::Unavailable(format!("the signer's response is not usable: {problem}"))
    };
    let der = pki::certificate_der(pem).map_err(|error| unusable(error.to_string()))?;
    PeerCertificate::from_der(&der.into()).map_err(|error| unusable(error.to_string()))
}
