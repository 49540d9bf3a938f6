//! Turns credentials into identities, for both direct and forwarded requests.

use std::{sync::Arc, time::Duration};

use boss_base::{
    clock::Clock,
    jwt::{self, ExpectedClaims, TokenError, VerifyingKey, VerifyingKeys},
    tls::{self, BadCertificate, PeerCertificate, PeerInfo},
};
use boss_proto::{
    ids::ClusterId,
    key::Key,
    kind::Kind,
    limits::{BOOTSTRAP_TOKEN_LIFETIME_MAX, TOKEN_LIFETIME_MAX},
    object::Resource,
    peer::v1::{CertificateChain, Credential, credential::Proof},
    v1::{ObjectReference, SigningKey},
};
use boss_raft_state::View;
use http::HeaderMap;

use super::{
    CertificateProblem, Error, Identity, Method, Role,
    cache::{self, Cache},
    certificate, token,
};

/// The tolerated clock skew between token signers and servers.
const LEEWAY: Duration = Duration::from_secs(5);

/// Turns credentials into identities.
#[derive(Clone)]
pub struct Authenticator {
    cluster_id: ClusterId,
    token_keys: Arc<VerifyingKeys>,
    tls: tls::Identity,
    clock: Arc<dyn Clock>,
    cache: Arc<Cache>,
    registry: Registry,
}

boss_proto::declare_send_sync!(Authenticator {
    cluster_id,
    token_keys,
    tls,
    clock,
    cache,
    registry
});

/// Returns this server's current view of the registry.
type Registry = Arc<dyn Fn() -> View + Send + Sync>;

impl Authenticator {
    /// Creates an authenticator that trusts these token keys and the CAs of `tls`.
    #[must_use]
    pub fn new(
        cluster_id: ClusterId,
        token_keys: VerifyingKeys,
        tls: tls::Identity,
        clock: Arc<dyn Clock>,
    ) -> Self {
        let token_keys = Arc::new(token_keys);
        let registry = Arc::new(View::default);
        Self { cluster_id, token_keys, tls, clock, cache: Arc::default(), registry }
    }

    /// Sets the registry that is checked for revocations. Each request is checked again later,
    /// against the view that serves it.
    #[must_use]
    pub fn with_registry(self, registry: impl Fn() -> View + Send + Sync + 'static) -> Self {
        Self { registry: Arc::new(registry), ..self }
    }

    /// Authenticates a request without a per-connection cache. A token takes precedence over a
    /// certificate, and a malformed credential is rejected, never skipped.
    pub fn authenticate(
        &self,
        headers: &HeaderMap,
        certificate: Option<&PeerCertificate>,
    ) -> Result<Arc<Identity>, Error> {
        let peer = certificate.map(|certificate| {
            PeerInfo::new(([0, 0, 0, 0], 0).into(), Some(Arc::new(certificate.clone())))
        });
        let identity = self.identify(headers, peer.as_ref())?;
        self.check_not_revoked(&identity)?;
        Ok(identity)
    }

    /// Identifies the caller, without checking for revocation.
    pub fn identify(
        &self,
        headers: &HeaderMap,
        peer: Option<&PeerInfo>,
    ) -> Result<Arc<Identity>, Error> {
        let presented = peer.and_then(|peer| Some((peer, peer.certificate.as_deref()?)));
        match (token::from_headers(headers)?, presented) {
            (Some(token), _) => self.identify_token(token),
            (None, Some((peer, certificate))) => {
                let result =
                    peer.get_or_try_init(|| certificate::identify(certificate, &self.cluster_id));
                let identity = result.map_err(Error::Certificate)?;
                // The handshake checked the validity period, but a connection can outlive its
                // certificate.
                self.check_not_expired(&identity)?;
                Ok(identity)
            }
            (None, None) => Err(Error::Missing),
        }
    }

    /// Authenticates a request forwarded by another server, verifying the credential again.
    pub fn authenticate_forwarded(&self, credential: &Credential) -> Result<Arc<Identity>, Error> {
        let identity = match &credential.proof {
            Some(Proof::Token(token)) => self.identify_token(token)?,
            Some(Proof::Certificate(chain)) => self.identify_chain(chain)?,
            None => return Err(Error::Missing),
        };
        // Servers forward only the requests of others, never their own.
        if let Role::Server(_) = identity.role {
            return Err(Error::Certificate(CertificateProblem::ServerCertificate));
        }
        if identity.scope.is_some() {
            return Err(Error::TokenClaims("a sandbox token does not allow writes".to_owned()));
        }
        self.check_not_revoked(&identity)?;
        Ok(identity)
    }

    /// Checks that the credential is not revoked, according to this server's view.
    pub fn check_not_revoked(&self, identity: &Identity) -> Result<(), Error> {
        let view = (self.registry)();
        if let Some(scope) = &identity.scope {
            scope.check_parent(&view, identity.expires_at).map_err(Error::Revoked)?;
        }
        view.check_credential(identity.credential_info()).map_err(Error::Revoked)
    }

    /// Checks that a server's certificate is not revoked. Expiry is ignored: the certificate was
    /// valid when the connection opened, and the next connection presents its renewal.
    pub fn check_server(&self, certificate: &PeerCertificate) -> Result<(), Error> {
        let identity =
            certificate::identify(certificate, &self.cluster_id).map_err(Error::Certificate)?;
        self.check_not_revoked(&identity)
    }

    /// Checks that the credential has not expired since it was verified.
    pub fn check_not_expired(&self, identity: &Identity) -> Result<(), Error> {
        if self.time_left(identity).is_zero() {
            Err(Error::Expired(identity.method))
        } else {
            Ok(())
        }
    }

    /// Returns the time until the credential expires.
    #[must_use]
    pub fn time_left(&self, identity: &Identity) -> Duration {
        let leeway = match identity.method {
            Method::Token => LEEWAY,
            Method::Certificate => Duration::ZERO,
        };
        let end = identity.expires_at.saturating_add(leeway.as_secs());
        Duration::from_secs(end.saturating_sub(self.clock.unix_seconds()))
    }

    /// Returns the TLS identity whose CAs are trusted.
    pub fn tls(&self) -> &tls::Identity {
        &self.tls
    }

    /// Returns the id of the cluster whose credentials are accepted.
    #[must_use]
    pub fn cluster_id(&self) -> &ClusterId {
        &self.cluster_id
    }

    /// Identifies the holder of a token, without checking for revocation.
    pub fn identify_token(&self, token: &str) -> Result<Arc<Identity>, Error> {
        self.cached_or_verify(token.as_bytes(), || {
            let expected = ExpectedClaims {
                audience: self.cluster_id.as_str(),
                issuer: token::ISSUER,
                leeway: LEEWAY,
                lifetime_max: BOOTSTRAP_TOKEN_LIFETIME_MAX,
                now: self.clock.unix_seconds(),
            };
            match self.token_keys.verify(token, &expected) {
                Err(TokenError::UnknownKey) => {
                    self.identify_published(token, expected.audience, expected.issuer)
                }
                verified => token::identify(token, verified.map_err(Error::Token)?, None),
            }
        })
    }

    /// Identifies the holder of a token that a server signed, without checking for revocation.
    pub fn identify_published(
        &self,
        token: &str,
        audience: &str,
        issuer: &str,
    ) -> Result<Identity, Error> {
        let (key, reference) = self.published_key(token)?;
        let now = self.clock.unix_seconds();
        let expected = ExpectedClaims {
            audience,
            issuer,
            leeway: LEEWAY,
            lifetime_max: TOKEN_LIFETIME_MAX,
            now,
        };
        let verified =
            VerifyingKeys::from_iter([key]).verify(token, &expected).map_err(Error::Token)?;
        token::identify(token, verified, Some(reference))
    }

    /// Returns the registry's signing key that a token names. The token is bound to that key.
    fn published_key(&self, token: &str) -> Result<(VerifyingKey, ObjectReference), Error> {
        let kid = jwt::key_id(token).map_err(Error::Token)?;
        let view = (self.registry)();
        let record = view
            .get(&Key::cluster(Kind::SigningKey, &*kid))
            .ok_or(Error::Token(TokenError::UnknownKey))?;
        let spec = SigningKey::from_object(&record.object).and_then(|key| key.spec.as_ref());
        let key = spec.and_then(|spec| VerifyingKey::from_bytes(&spec.public_key).ok());
        let key = key.filter(|key| key.kid() == kid).ok_or(Error::Token(TokenError::UnknownKey))?;
        let kind = Kind::SigningKey.to_string();
        let uid = record.metadata().uid.clone();
        Ok((key, ObjectReference { kind, name: kid, uid, ..ObjectReference::default() }))
    }

    /// Returns every public key whose tokens are accepted, as a JSON Web Key Set.
    #[must_use]
    pub fn key_set(&self) -> serde_json::Value {
        jwk_set(self.token_keys.iter().cloned().chain(published_keys(&(self.registry)())))
    }

    /// Returns only the registry's keys. Keys from files sign administrator tokens, which external
    /// services need not trust.
    #[must_use]
    pub fn published_key_set(&self) -> serde_json::Value {
        jwk_set(published_keys(&(self.registry)()))
    }

    fn identify_chain(&self, chain: &CertificateChain) -> Result<Arc<Identity>, Error> {
        let leaf = chain.certificates.first().ok_or(Error::Missing)?;
        // Include the TLS generation in the cache key, so that a change of CAs forces verification.
        let generation = *self.tls.changes().borrow();
        let proof = [leaf.as_ref(), &generation.to_be_bytes()].concat();
        self.cached_or_verify(&proof, || self.identify_certificate(&self.verify_chain(chain)?))
    }

    /// Returns the cached identity of a credential, or verifies and caches it.
    fn cached_or_verify(
        &self,
        credential: &[u8],
        verify: impl FnOnce() -> Result<Identity, Error>,
    ) -> Result<Arc<Identity>, Error> {
        let digest = cache::digest(credential);
        if let Some(identity) = self.cache.get(&digest) {
            self.check_not_expired(&identity).inspect_err(|_| self.cache.remove(&digest))?;
            return Ok(identity);
        }
        let identity = Arc::new(verify()?);
        self.cache.insert(digest, &identity);
        Ok(identity)
    }

    fn identify_certificate(&self, certificate: &PeerCertificate) -> Result<Identity, Error> {
        let identity =
            certificate::identify(certificate, &self.cluster_id).map_err(Error::Certificate)?;
        self.check_not_expired(&identity)?;
        Ok(identity)
    }

    /// Verifies a forwarded certificate. The forwarding server has just accepted it, so a validity
    /// error here indicates clock skew.
    fn verify_chain(&self, chain: &CertificateChain) -> Result<PeerCertificate, Error> {
        let verified = self.tls.verify_client(&chain.certificates, self.clock.unix_seconds());
        verified.map_err(|error| match error {
            BadCertificate::Expired => Error::Expired(Method::Certificate),
            BadCertificate::NotYetValid => Error::NotYetValid(Method::Certificate),
            BadCertificate::Unreadable(_) | BadCertificate::Untrusted(_) => {
                Error::Certificate(CertificateProblem::Untrusted(error.to_string()))
            }
        })
    }
}

fn published_keys(view: &View) -> impl Iterator<Item = VerifyingKey> {
    view.list(Kind::SigningKey, None).filter_map(|record| {
        VerifyingKey::from_bytes(
            &SigningKey::from_object(&record.object)?.spec.as_ref()?.public_key,
        )
        .ok()
    })
}

fn jwk_set(keys: impl Iterator<Item = VerifyingKey>) -> serde_json::Value {
    serde_json::json!({ "keys": keys.map(|key| key.to_jwk()).collect::<Vec<_>>() })
}
