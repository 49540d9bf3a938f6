//! Selects the signer of a certificate: this server if it holds the issuing CA's key, and otherwise
//! another server that does.

use std::sync::Arc;

use boss_base::{constant_time, pki, tls::PeerCertificate};
use boss_proto::{
    ids::ServerId,
    peer::v1::{
        Refusal, RenewServerRequest, SignNodeRequest, SignServerRequest, SignUserRequest,
        SignUserResponse, sign_user_response::Result as SignedUser,
    },
};
use boss_server_access::error::{Error, status, write};
use boss_server_registry::writes::PeerClient;
use bytes::Bytes;
use tonic::Status;

use super::{Members, node_certificates::read_request};
use crate::{
    Lifetimes, Signer,
    pki::{
        approver,
        signing::{joined_member, server_subject},
    },
};

/// A server that does not sign within this time is skipped.
const SIGN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(2);

/// A signing request. Each variant refers to state that the signer verifies itself.
pub(crate) enum SigningRequest {
    /// The request of a server that has redeemed a join token.
    Joined(SignServerRequest),
    /// The request stored under a node's name.
    Node(SignNodeRequest),
    /// The request of a user, with the user's current certificate.
    User(SignUserRequest),
    /// This server's own renewal request, with its current certificate.
    Own(RenewServerRequest, Arc<PeerCertificate>),
}

/// The response of a signer.
enum SignerResponse {
    /// The certificate in PEM.
    Signed(String),
    /// Policy rejected the request. Any other signer would do the same.
    Refused(Refusal),
}

impl Members {
    /// Returns this server's signer if it holds the key of the issuing CA.
    pub(crate) fn signer(&self) -> Result<&Signer, Error> {
        let Some(signer) = &self.0.signer else {
            return Err(Error::Precondition("this server does not hold the CA's key".to_owned()));
        };
        let issuing = self.spec().issuing_authority;
        match signer.authority_id() {
            Ok(own) if issuing.is_empty() || own == issuing => Ok(signer),
            Ok(own) => Err(Error::Precondition(format!(
                "this server holds the key of CA {own}, but the issuing CA is {issuing}"
            ))),
            Err(problem) => {
                Err(Error::Precondition(format!("the CA's key cannot be used: {problem}")))
            }
        }
    }

    /// Returns the id of the CA whose key this server holds, if any.
    #[must_use]
    pub(crate) fn signing_ca_id(&self) -> Option<String> {
        self.0.signer.as_ref()?.authority_id().ok()
    }

    /// Returns the lifetime of node certificates that this server signs.
    pub(crate) fn node_lifetime(&self) -> std::time::Duration {
        self.0.signer.as_ref().map_or_else(Lifetimes::default, Signer::lifetimes).node
    }

    /// Signs the request here or on another server that can, and returns the certificate.
    pub(crate) async fn obtain_certificate(
        &self,
        signing: &SigningRequest,
    ) -> Result<String, Error> {
        if self.signer().is_ok() {
            return match signing {
                SigningRequest::Joined(request) => self.sign_joined(request).await,
                SigningRequest::Node(request) => self.sign_node(request).await,
                SigningRequest::User(request) => self.sign_user(request).await,
                SigningRequest::Own(request, current) => {
                    self.sign_renewal(
                        self.0.raft.server_id(),
                        current,
                        &request.certificate_request,
                    )
                    .await
                }
            };
        }
        let others =
            self.0.raft.members().into_iter().filter(|member| member.id != self.0.raft.server_id());
        // A server without the key is skipped. An unreachable one may be able to sign later, which
        // makes the error retryable.
        let mut unreachable = Vec::new();
        for member in others {
            let client = match signing {
                // The new certificate joins the lineage of the connection's client certificate, so
                // the connection must present this server's current certificate.
                SigningRequest::Own(..) => self.0.peers.fresh_client(member.id),
                _ => self.0.peers.client(member.id),
            };
            let Ok(mut client) = client else { continue };
            match tokio::time::timeout(SIGN_TIMEOUT, request_signature(&mut client, signing)).await
            {
                Ok(Ok(SignerResponse::Signed(certificate_pem))) => return Ok(certificate_pem),
                Ok(Ok(SignerResponse::Refused(refusal))) => {
                    return Err(write::Error::Forwarded(Box::new(refusal)).into());
                }
                Ok(Err(status)) if status.code() == tonic::Code::FailedPrecondition => {}
                Ok(Err(status)) => {
                    unreachable.push(format!("server {}: {}", member.id, status.message()))
                }
                Err(_) => unreachable
                    .push(format!("server {}: no response within {SIGN_TIMEOUT:?}", member.id)),
            }
        }
        if !unreachable.is_empty() {
            return Err(Error::Unavailable(format!(
                "no server can sign the certificate now ({})",
                unreachable.join("; ")
            )));
        }
        Err(Error::Precondition(
            "no reachable server holds the CA's key: set pki.ca_key in a server's configuration"
                .to_owned(),
        ))
    }

    /// Signs the certificate that the replicated state records for the token's bearer, and no
    /// other.
    pub async fn sign_joined(&self, sign_request: &SignServerRequest) -> Result<String, Error> {
        let signer = self.signer()?;
        self.0.raft.linearizable_read().await?;
        let spec = self.spec();
        let token = spec
            .join_tokens
            .iter()
            .find(|token| token.id == sign_request.token_id && token.server_id != 0);
        let token =
            token.ok_or_else(|| Error::Forbidden("no server has used that token".to_owned()))?;
        let request = &sign_request.certificate_request;
        if !constant_time::equal(&token.certificate_request_sha256, &constant_time::sha256(request))
        {
            return Err(Error::Forbidden("the token was used with another key".to_owned()));
        }
        if spec.removed_server_ids.contains(&token.server_id) {
            return Err(Error::Forbidden(format!("server {} has been removed", token.server_id)));
        }
        let subject =
            server_subject(&self.0.cluster_id, &joined_member(token), signer.lifetimes().server);
        self.sign_server(signer, request, &approver::start_lineage(subject, &token.id, request))
    }

    /// Renews the certificate of a current member, with the names in its membership record. The
    /// presented certificate's key may have been stolen, so the new certificate joins its lineage
    /// and is revoked together with it.
    pub async fn sign_renewal(
        &self,
        id: ServerId,
        presented: &PeerCertificate,
        request: &Bytes,
    ) -> Result<String, Error> {
        let signer = self.signer()?;
        self.0.raft.linearizable_read().await?;
        self.0.authenticator.check_server(presented)?;
        let member = self.0.raft.members().into_iter().find(|member| member.id == id);
        let member = member.filter(|member| !self.0.raft.is_removed(member.id));
        let member = member.ok_or_else(|| {
            Error::Forbidden(format!("server {id} is not a member of the cluster"))
        })?;
        let subject = server_subject(&self.0.cluster_id, &member, signer.lifetimes().server);
        let subject =
            approver::continue_lineage(subject, &presented.serial, None).map_err(|denied| {
                Error::Forbidden(format!("certificate request of server {id} denied: {denied}"))
            })?;
        self.sign_server(signer, request, &subject)
    }

    fn sign_server(
        &self,
        signer: &Signer,
        request: &Bytes,
        subject: &pki::Subject,
    ) -> Result<String, Error> {
        let csr = read_request(request)?;
        approver::approve(&csr, subject).map_err(|denied| {
            Error::Forbidden(format!(
                "certificate request of server {} denied: {denied}",
                subject.common_name
            ))
        })?;
        signer.sign(request, subject).map_err(Error::Unavailable)
    }

    /// Returns this server's current certificate.
    pub(crate) fn own_certificate(&self) -> Option<Arc<PeerCertificate>> {
        self.0.identity.certificate()
    }

    /// Returns the trusted CAs in PEM: the registry's list, or else the bundle that this server was
    /// configured with.
    pub(crate) fn authorities_pem(&self) -> String {
        let stored = crate::pki::trust::to_response(&self.spec(), true).authorities_pem;
        if stored.is_empty() { self.0.identity.ca_pem() } else { stored }
    }
}

async fn request_signature(
    client: &mut PeerClient,
    signing: &SigningRequest,
) -> Result<SignerResponse, Status> {
    let certificate_pem = match signing {
        SigningRequest::Joined(request) => {
            client.sign_server(request.clone()).await?.into_inner().certificate_pem
        }
        SigningRequest::Node(request) => {
            client.sign_node(request.clone()).await?.into_inner().certificate_pem
        }
        SigningRequest::Own(request, _) => {
            client.renew_server(request.clone()).await?.into_inner().certificate_pem
        }
        SigningRequest::User(request) => {
            match client.sign_user(request.clone()).await?.into_inner().result {
                Some(SignedUser::CertificatePem(certificate_pem)) => certificate_pem,
                Some(SignedUser::Refusal(refusal)) => return Ok(SignerResponse::Refused(refusal)),
                None => String::new(),
            }
        }
    };
    Ok(SignerResponse::Signed(certificate_pem))
}

/// Converts a signing result to the response for the requesting server. Only a policy decision is a
/// final response; after any other error that server tries another signer.
pub fn sign_user_response(signed: Result<String, Error>) -> Result<SignUserResponse, Error> {
    let result = match signed {
        Ok(certificate_pem) => SignedUser::CertificatePem(certificate_pem),
        Err(error @ (Error::Unauthenticated(_) | Error::Forbidden(_) | Error::Invalid { .. })) => {
            SignedUser::Refusal(status::to_refusal(&error))
        }
        Err(error) => return Err(error),
    };
    Ok(SignUserResponse { result: Some(result) })
}
