//! The `boss.v1.Tokens` service, which issues tokens and revokes credentials. A revocation is an
//! ordinary write with the caller's own credential, and is authorized in apply.

mod login;
mod review;
mod sandbox;

use std::{sync::Arc, time::Duration};

use boss_base::{clock::Clock, failpoints};
use boss_proto::{
    key::Key,
    kind::Kind,
    limits::{
        POD_TOKEN_LIFETIME_MAX, TOKEN_LIFETIME_DEFAULT, TOKEN_LIFETIME_MAX, USER_NAME_LEN_MAX,
    },
    object::Resource,
    v1::{
        CreateRequest, CreateSandboxTokenRequest, CreateSandboxTokenResponse, CreateTokenRequest,
        CreateTokenResponse, JoinToken, KeySetRequest, KeySetResponse, Object, ObjectMeta,
        RequestId, ReviewTokenRequest, ReviewTokenResponse, Revocation, RevocationSpec,
        RevokeCertificatesRequest, RevokeCertificatesResponse, RevokeRequest, RevokeResponse,
        UpdateRequest, create_token_request::Subject as TokenSubject, revoke_request,
        tokens_server::Tokens,
    },
    wire::Wire,
};
use boss_raft_state::{
    Rejection, View,
    credentials::{Target, lineage, revokes_own_credential},
    rbac::{Attributes, service_account_of, service_account_username},
};
use boss_server_access::{
    audit::Subject,
    auth::{self, Authenticator, Identity, node_authorizer, oidc::Provider},
    error::{Error, write},
    sealing::Sealer,
};
use boss_server_admission::{Write, authorize, covers_revocation, keep_later_expiry};
use boss_server_membership::{
    self as members, LeaderRpc, Members,
    token_issuer::{self, Audience, Issuer},
};
use boss_server_objects::timestamp_at;
use boss_server_registry::{
    reads::{Consistency, Reads},
    writes::{Reply, Writes},
};
use tonic::{Request, Response, Status};

pub(crate) use self::login::LoginService;

/// How often a revocation is attempted when it conflicts with concurrent revocations of the same
/// subject.
const REVOKE_ATTEMPTS_MAX: usize = 4;

/// Issues and revokes tokens.
#[derive(Clone)]
pub(crate) struct TokensService {
    reads: Reads,
    writes: Writes,
    members: Members,
    issuer: Issuer,
    authenticator: Authenticator,
    clock: Arc<dyn Clock>,
    external_issuer: Option<String>,
    proxy_url: Option<String>,
}

/// The dependencies of the token services.
pub(crate) struct TokensParts {
    /// Provides the views for authorization.
    pub(crate) reads: Reads,
    /// Submits revocations.
    pub(crate) writes: Writes,
    /// Revokes certificates.
    pub(crate) members: Members,
    /// Provides the cluster id and the public keys.
    pub(crate) authenticator: Authenticator,
    /// Unseals the signing keys.
    pub(crate) sealer: Sealer,
    /// Provides the issue time of tokens.
    pub(crate) clock: Arc<dyn Clock>,
    /// The issuer in tokens for external services.
    pub(crate) external_issuer: Option<String>,
    /// The public URL of this server's sandbox proxy, if it has one.
    pub(crate) proxy_url: Option<String>,
}

impl TokensService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(parts: TokensParts) -> Self {
        let TokensParts {
            reads,
            writes,
            members,
            authenticator,
            sealer,
            clock,
            external_issuer,
            proxy_url,
        } = parts;
        let issuer = Issuer::new(authenticator.cluster_id().clone(), sealer);
        Self { reads, writes, members, issuer, authenticator, clock, external_issuer, proxy_url }
    }

    /// Creates the login service for this identity provider. Without one, every login is rejected.
    #[must_use]
    pub(crate) fn login(&self, provider: Option<Provider>) -> LoginService {
        LoginService::new(self.reads.clone(), self.issuer.clone(), self.clock.clone(), provider)
    }

    /// Determines the audience of the requested token.
    fn audience(
        &self,
        view: &View,
        identity: &Identity,
        request: &CreateTokenRequest,
    ) -> Result<Audience, Error> {
        if request.audience.is_empty() {
            return Ok(Audience::Servers);
        }
        let invalid = |problem: &str, hint: &str| Error::invalid("audience", problem, hint);
        let Some(TokenSubject::ServiceAccount(account)) = &request.subject else {
            return Err(invalid("is only allowed for service account tokens", "omit the audience"));
        };
        node_authorizer::check_audience(identity, view, account, &request.audience)
            .map_err(Error::Forbidden)?;
        // The servers would accept a token with the cluster's id as its audience, although it names
        // an external issuer.
        if request.audience == self.authenticator.cluster_id().as_str() {
            return Err(invalid("is this cluster", "omit the audience"));
        }
        if request.audience.len() > USER_NAME_LEN_MAX {
            return Err(invalid(
                "is too long",
                "use the name of the service that will accept the token",
            ));
        }
        match &self.external_issuer {
            Some(issuer) => Ok(Audience::External { audience: request.audience.clone(), issuer: issuer.clone() }),
            None => Err(Error::Precondition(
                "this cluster has no external issuer: set tokens.issuer in the configuration of its servers"
                    .to_owned(),
            )),
        }
    }

    async fn do_create(
        &self,
        identity: &Identity,
        request: CreateTokenRequest,
    ) -> Result<CreateTokenResponse, Error> {
        let view = self.reads.at(Consistency::Linearizable).await?;
        let lifetime_max =
            if identity.node().is_some() { POD_TOKEN_LIFETIME_MAX } else { TOKEN_LIFETIME_MAX };
        let lifetime = lifetime(request.lifetime_seconds, lifetime_max)?;
        let audience = self.audience(&view, identity, &request)?;
        let subject = match request.subject {
            Some(TokenSubject::User(user)) => token_issuer::user_subject(&view, identity, user)?,
            Some(TokenSubject::ServiceAccount(account)) => {
                token_issuer::service_account(&view, identity, account)?
            }
            None => {
                return Err(Error::invalid(
                    "subject",
                    "is missing",
                    "specify a user or a service account",
                ));
            }
        };
        self.issuer.sign(&view, subject, lifetime, self.clock.unix_seconds(), audience)
    }

    async fn do_revoke(
        &self,
        identity: &Arc<Identity>,
        request: RevokeRequest,
    ) -> Result<RevokeResponse, Error> {
        if let Some(serial) = foreign_serial(identity, &request) {
            return self.revoke_certificate(identity, serial, request.reason).await;
        }
        for _ in 0..REVOKE_ATTEMPTS_MAX {
            let view = self.reads.at(Consistency::Linearizable).await?;
            let spec = revocation_spec(&view, identity, &request)?;
            let target = Target::from_spec(&spec).ok_or_else(missing_target)?;
            let key = target.revocation_key();
            let stored = view.get(&key);
            let is_covered = stored.is_some_and(|stored| covers_revocation(stored, &spec));
            let spec = keep_later_expiry(stored.map(|stored| &**stored), spec);
            let object =
                revocation(&key, stored.map_or(0, |stored| stored.revision.0), spec.clone());
            let request_id = Some(self.request_id(&view));
            let write = match stored {
                None => Write::Create(CreateRequest {
                    object: Some(object),
                    request_id,
                    ..Default::default()
                }),
                Some(stored) if is_covered => {
                    // Already revoked. Authorize anyway, so that an unauthorized caller does not
                    // learn that.
                    if !revokes_own_credential(&identity.caller(), &object) {
                        authorize(&view, identity, &Attributes::for_object("create", &key))?;
                    }
                    return revoke_response(Some(stored.object.clone()), stored.revision.0);
                }
                // Extend the revocation: to more of a subject's credentials, or to a later expiry.
                Some(_)
                    if authorize(&view, identity, &Attributes::for_object("update", &key))
                        .is_ok() =>
                {
                    Write::Update(UpdateRequest {
                        object: Some(object),
                        request_id,
                        ..Default::default()
                    })
                }
                Some(_) => return self.extend_revocation(identity, &key, spec).await,
            };
            failpoints::reach("revoke.proposing");
            let submitted = self.writes.submit(identity, write.into()).await;
            failpoints::reach("revoke.proposed");
            match submitted.map(|submission| submission.reply) {
                Ok(Reply::Written(written)) => {
                    return revoke_response(
                        Object::from_bytes(&written.object).ok(),
                        written.revision,
                    );
                }
                Ok(_) => {
                    return Err(Error::Unavailable(
                        "the reply does not match the request".to_owned(),
                    ));
                }
                Err(error) if is_write_conflict(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(write::Error::KeepsChanging.into())
    }

    /// Extends an existing revocation through the leader, for a caller who may create revocations
    /// but not update them. The leader never narrows it.
    async fn extend_revocation(
        &self,
        identity: &Arc<Identity>,
        key: &Key,
        spec: RevocationSpec,
    ) -> Result<RevokeResponse, Error> {
        // Run admission, including policies, as if the revocation were being created.
        let object = Some(revocation(key, 0, spec.clone()));
        let creation =
            Write::Create(CreateRequest { object, dry_run: true, ..CreateRequest::default() });
        match self.writes.submit(identity, creation.into()).await {
            Err(error) if !is_write_conflict(&error) => Err(error.into()),
            _ => {
                self.members
                    .execute_on_leader(Some(identity), LeaderRpc::ExtendRevocation, &spec)
                    .await
            }
        }
    }

    /// Revokes a certificate through the leader, which checks that enough servers remain.
    async fn revoke_certificate(
        &self,
        identity: &Arc<Identity>,
        serial: String,
        reason: String,
    ) -> Result<RevokeResponse, Error> {
        let request =
            RevokeCertificatesRequest { serial, reason, ..RevokeCertificatesRequest::default() };
        let revoked: RevokeCertificatesResponse = self
            .members
            .execute_on_leader(Some(identity), LeaderRpc::RevokeCertificates, &request)
            .await?;
        let serial = revoked.serials.first().unwrap_or(&request.serial);
        let key = Target::Certificate(serial).revocation_key();
        let view = self.reads.at(Consistency::Linearizable).await?;
        let stored = view.get(&key);
        revoke_response(
            stored.map(|stored| stored.object.clone()),
            stored.map_or(view.revision(), |stored| stored.revision).0,
        )
    }

    fn request_id(&self, view: &View) -> RequestId {
        let nonce =
            [self.clock.random_u64().to_le_bytes(), self.clock.random_u64().to_le_bytes()].concat();
        RequestId { seen_revision: view.revision().0, nonce: nonce.into() }
    }
}

fn lifetime(seconds: u32, lifetime_max: Duration) -> Result<Duration, Error> {
    let requested = Duration::from_secs(seconds.into());
    match requested {
        Duration::ZERO => Ok(TOKEN_LIFETIME_DEFAULT),
        _ if requested > lifetime_max => {
            let problem =
                format!("is {seconds}, the maximum lifetime is {} seconds", lifetime_max.as_secs());
            Err(Error::invalid(
                "lifetimeSeconds",
                problem,
                "request a new token before this one expires",
            ))
        }
        _ => Ok(requested),
    }
}

/// Builds a revocation. `resource_version` is that of the object to replace, or 0 for a new one.
fn revocation(key: &Key, resource_version: u64, spec: RevocationSpec) -> Object {
    let metadata = ObjectMeta { name: key.name.clone(), resource_version, ..ObjectMeta::default() };
    Revocation { metadata: Some(metadata), spec: Some(spec), ..Revocation::default() }.into_object()
}

fn revoke_response(object: Option<Object>, revision: u64) -> Result<RevokeResponse, Error> {
    let revocation = object.and_then(|object| Revocation::try_from_object(object).ok());
    Ok(RevokeResponse { revocation, revision })
}

/// Returns whether the error is due to a concurrent write of the same revocation.
fn is_write_conflict(error: &write::Error) -> bool {
    match error {
        write::Error::Rejected { rejection, .. } => {
            matches!(
                **rejection,
                Rejection::AlreadyExists { .. } | Rejection::Conflict { .. } | Rejection::NotFound
            )
        }
        write::Error::Forwarded(refusal) => refusal.info.as_ref().is_some_and(|info| {
            ["ALREADY_EXISTS", "CONFLICT", "NOT_FOUND"].contains(&&*info.reason)
        }),
        _ => false,
    }
}

/// Returns the token's subject as bindings name it, for the audit log.
fn subject_name(request: &CreateTokenRequest) -> String {
    match &request.subject {
        Some(TokenSubject::User(user)) => user.name.clone(),
        Some(TokenSubject::ServiceAccount(account)) => {
            service_account_username(&account.namespace, &account.name)
        }
        None => String::new(),
    }
}

fn missing_target() -> Error {
    Error::invalid("target", "is missing", "specify a token, a certificate or a user")
}

/// Returns the serial to revoke, unless it is the caller's own certificate or one in the same
/// renewal chain.
fn foreign_serial(identity: &Identity, request: &RevokeRequest) -> Option<String> {
    let Some(revoke_request::Target::CertificateSerial(serial)) = &request.target else {
        return None;
    };
    Some(normalize_serial(serial))
        .filter(|serial| lineage(serial) != lineage(&identity.certificate_serial))
}

/// Converts a serial to its stored form. Other tools print it in upper case with colons.
fn normalize_serial(serial: &str) -> String {
    serial.replace(':', "").to_ascii_lowercase()
}

fn revocation_spec(
    view: &View,
    identity: &Identity,
    request: &RevokeRequest,
) -> Result<RevocationSpec, Error> {
    use revoke_request::Target as RevokeTarget;
    let base = RevocationSpec {
        expires_at: request.expires_at,
        reason: request.reason.clone(),
        ..RevocationSpec::default()
    };
    let target = request.target.clone().ok_or_else(missing_target)?;
    Ok(match target {
        RevokeTarget::Own(_) => RevocationSpec {
            token_id: identity.token_id.clone(),
            certificate_serial: identity.certificate_serial.clone(),
            expires_at: Some(timestamp_at(identity.id_expires_at)),
            ..base
        },
        RevokeTarget::TokenId(token_id) => {
            check_no_join_token(view, &token_id)?;
            check_complete_id(&token_id)?;
            RevocationSpec { token_id, ..base }
        }
        RevokeTarget::CertificateSerial(serial) => {
            RevocationSpec { certificate_serial: normalize_serial(&serial), ..base }
        }
        RevokeTarget::User(name) => RevocationSpec { subject: uid_of(view, &name)?, ..base },
    })
}

/// Rejects the id of a join token. Join tokens do not authenticate requests, so a revocation object
/// would have no effect and machines could still join.
fn check_no_join_token(view: &View, id: &str) -> Result<(), Error> {
    let control_plane =
        view.get(&Key::control_plane()).and_then(|stored| members::spec_of(&stored.object));
    let has_prefix = |token: &JoinToken| !id.is_empty() && token.id.starts_with(id);
    if control_plane.is_none_or(|plane| !plane.join_tokens.iter().any(has_prefix)) {
        return Ok(());
    }
    let hint = "a user who may change the control plane can revoke it: bossctl token revoke";
    Err(Error::invalid("tokenId", "is the id of a join token, or a prefix of one", hint))
}

/// Rejects a truncated token id. Issued tokens are not stored, so a prefix cannot be resolved and
/// would silently revoke nothing.
fn check_complete_id(id: &str) -> Result<(), Error> {
    if !token_issuer::is_truncated_id(id) {
        return Ok(());
    }
    let hint = "use the complete id, as printed by bossctl token create";
    Err(Error::invalid("tokenId", format!("is a truncated id: {id:?}"), hint))
}

/// Resolves a user name, as bindings use it, to a uid.
fn uid_of(view: &View, name: &str) -> Result<String, Error> {
    if let Some((namespace, name)) = service_account_of(name) {
        let key = Key::new(Kind::ServiceAccount, namespace, name);
        let account =
            view.get(&key).ok_or_else(|| Error::NotFound(format!("{key} does not exist")))?;
        return Ok(auth::service_account_uid(&account.metadata().uid));
    }
    Ok(match name.strip_prefix("system:node:") {
        Some(node) => format!("node:{node}"),
        None if name.is_empty() => {
            return Err(Error::invalid("user", "is empty", "specify the user"));
        }
        // The name of a group or a server would silently revoke nothing.
        None if name.starts_with(auth::RESERVED_PREFIX) => {
            let hint = "revoke each user of a group separately; to remove a server, use bossctl cluster remove";
            return Err(Error::invalid("user", format!("{name} is not the name of a user"), hint));
        }
        None => format!("user:{name}"),
    })
}

#[boss_service::grpc_service]
impl Tokens for TokensService {
    async fn create(
        &self,
        request: Request<CreateTokenRequest>,
    ) -> Result<Response<CreateTokenResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        let response = self.do_create(&identity, request.get_ref().clone()).await?;
        Subject::set(&request, |request| {
            login::audit_description(subject_name(request), &response)
        });
        Ok(Response::new(response))
    }

    async fn create_for_sandbox(
        &self,
        request: Request<CreateSandboxTokenRequest>,
    ) -> Result<Response<CreateSandboxTokenResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        let response = self.sandbox_token(&identity, request.get_ref()).await?;
        let id = response.token.as_ref().map_or("", |token| token.token_id.as_str());
        Subject::set(&request, |request| match request.port {
            0 => format!("token {id} for {}", sandbox::key_of(request)),
            port => format!("token {id} for {} port {port}", sandbox::key_of(request)),
        });
        Ok(Response::new(response))
    }

    async fn revoke(
        &self,
        request: Request<RevokeRequest>,
    ) -> Result<Response<RevokeResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.do_revoke(&identity, request.into_inner()).await?))
    }

    async fn review(
        &self,
        request: Request<ReviewTokenRequest>,
    ) -> Result<Response<ReviewTokenResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.do_review(&identity, request.into_inner()).await?))
    }

    async fn key_set(
        &self,
        request: Request<KeySetRequest>,
    ) -> Result<Response<KeySetResponse>, Status> {
        Identity::from_request(&request)?;
        Ok(Response::new(KeySetResponse { json: self.authenticator.key_set().to_string() }))
    }
}

#[cfg(test)]
mod tests;
