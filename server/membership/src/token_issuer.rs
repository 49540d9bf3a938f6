//! Authorizes token requests and signs tokens with the registry's active key. Any server can sign:
//! the private key is sealed in the registry, and the claims come from a linearizable read.

use std::{
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use boss_base::{
    constant_time::sha256,
    jwt::{self, RegisteredClaims},
};
use boss_proto::{
    ids::{ClusterId, Uid},
    key::Key,
    kind::Kind,
    limits::TOKEN_LIFETIME_MAX,
    object::Resource,
    v1::{CreateTokenResponse, NodeDrainUser, SigningKey, TokenServiceAccount, TokenUser},
};
use boss_raft_state::{
    Record, View,
    credentials::PresentedCredential,
    rbac::{Attributes, service_account_groups, service_account_username},
};
use boss_server_access::{
    auth::{
        self, BossClaims, BoundObject, ISSUER, Identity, Scope, check_user_names, node_authorizer,
        oidc::OidcUser,
    },
    error::Error,
    sealing::Sealer,
};
use boss_server_admission::{authorize, impersonation};
use boss_server_objects::timestamp_at;
use pbjson_types::Timestamp;
use serde::Serialize;

/// The number of bytes of an ID token's digest that form the id of a login token, enough to avoid
/// collisions.
const TOKEN_ID_BYTES: usize = 16;
/// The prefix of the id of a login token.
const LOGIN_ID_PREFIX: &str = "login-";
/// The minimum length of a truncated id. Shorter strings may be complete ids of tokens issued
/// elsewhere.
const TRUNCATED_LEN_MIN: usize = 8;

/// The subject of a token.
pub struct Subject {
    sub: String,
    name: String,
    groups: Vec<String>,
    boss_claims: BossClaims,
    /// The login that the token is issued for, if any.
    login: Option<Login>,
}

/// The claims shared by all tokens issued for one login.
struct Login {
    /// The `jti` claim.
    token_id: String,
    /// The time by which all tokens of this login have expired, in seconds since the Unix epoch.
    expires_at: u64,
}

/// The audience of a token: the servers, or an external service that expects its own name and a
/// specific issuer.
#[derive(Debug, Default)]
pub enum Audience {
    /// The cluster's own servers.
    #[default]
    Servers,
    /// Only the server that signs it. That one knows a key as soon as it is published, so the token
    /// need not wait until the first key of a cluster is active.
    ThisServer,
    /// An external service.
    External {
        /// The `aud` claim.
        audience: String,
        /// The `iss` claim.
        issuer: String,
    },
}

#[derive(Serialize)]
struct Claims {
    #[serde(flatten)]
    registered: RegisteredClaims,
    name: String,
    groups: Vec<String>,
    boss: BossClaims,
    #[serde(skip_serializing_if = "Option::is_none")]
    login_ends: Option<u64>,
}

/// Builds the subject for a user. The caller must be allowed to impersonate the user and each of
/// the groups.
pub fn user_subject(view: &View, caller: &Identity, user: TokenUser) -> Result<Subject, Error> {
    let TokenUser { name, groups } = user;
    check_user_names(&name, &groups)
        .map_err(|problem| Error::invalid("user", problem, "use another name"))?;
    impersonation::check(view, caller, &name, &groups)?;
    let sub = format!("user:{name}");
    let boss_claims =
        BossClaims { generation: view.subject_generation(&sub), ..BossClaims::default() };
    Ok(Subject { sub, name, groups, boss_claims, login: None })
}

/// Builds the subject for a user of the identity provider. All tokens issued for one ID token have
/// the same id, so revoking one also affects every other holder of the ID token. `expires_at` is
/// the time by which all of them have expired.
pub fn oidc_subject(
    view: &View,
    user: OidcUser,
    id_token: &str,
    expires_at: u64,
) -> Result<Subject, Error> {
    let OidcUser { name, groups, logged_in_at } = user;
    let sub = format!("user:{name}");
    let token_id =
        format!("{LOGIN_ID_PREFIX}{}", hex(&sha256(id_token.as_bytes())[..TOKEN_ID_BYTES]));
    // A login from before the user's credentials were revoked is no longer valid.
    let presented = PresentedCredential {
        uid: &sub,
        token_id: &token_id,
        certificate_serial: "",
        generation: logged_in_at,
        bound_to: &[],
    };
    view.check_credential(presented).map_err(auth::Error::Revoked)?;
    let boss_claims =
        BossClaims { generation: view.subject_generation(&sub), ..BossClaims::default() };
    Ok(Subject { sub, name, groups, boss_claims, login: Some(Login { token_id, expires_at }) })
}

fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

/// Builds the subject for a service account, bound to it and optionally to a pod in its namespace.
pub fn service_account(
    view: &View,
    caller: &Identity,
    account: TokenServiceAccount,
) -> Result<Subject, Error> {
    let key = Key::new(Kind::ServiceAccount, &*account.namespace, &*account.name);
    authorize(view, caller, &Attributes::to_reference(&key))?;
    node_authorizer::check_token(caller, view, &account).map_err(Error::Forbidden)?;
    let TokenServiceAccount { namespace, name, pod_name, pod_uid } = account;
    let uid = get_existing(view, &key)?.metadata().uid.clone();
    let pod = if pod_name.is_empty() {
        None
    } else {
        Some(bound_pod(view, &namespace, pod_name, &pod_uid)?)
    };
    Ok(account_subject(
        view,
        BoundObject { namespace, name, uid },
        BossClaims { pod, ..BossClaims::default() },
    ))
}

fn account_subject(view: &View, account: BoundObject, bindings: BossClaims) -> Subject {
    let sub = auth::service_account_uid(&account.uid);
    let groups = service_account_groups(&account.namespace);
    let name = service_account_username(&account.namespace, &account.name);
    let boss_claims = BossClaims {
        generation: view.subject_generation(&sub),
        service_account: Some(account),
        ..bindings
    };
    Subject { sub, name, groups, boss_claims, login: None }
}

/// Builds the subject for the user who has requested a drain. Admission has recorded that user.
#[must_use]
pub fn drain_subject(user: NodeDrainUser) -> Subject {
    let NodeDrainUser { name, mut groups, generation, service_account } = user;
    groups.retain(|group| group != auth::AUTHENTICATED_GROUP);
    let service_account = service_account.map(|it| BoundObject {
        namespace: it.namespace,
        name: it.name,
        uid: it.uid,
    });
    let sub = match &service_account {
        Some(account) => auth::service_account_uid(&account.uid),
        None => format!("user:{name}"),
    };
    let boss_claims = BossClaims { generation, service_account, ..BossClaims::default() };
    Subject { sub, name, groups, boss_claims, login: None }
}

/// Builds the subject for the caller, confined to a sandbox. It keeps the service account and pod
/// bindings of the caller's own token.
pub fn sandbox_subject(view: &View, caller: &Identity, scope: Scope) -> Subject {
    let bound = |kind: Kind| {
        let binding =
            caller.bound_to.iter().find(|binding| binding.kind == kind.to_string())?.clone();
        Some(BoundObject { namespace: binding.namespace, name: binding.name, uid: binding.uid })
    };
    let boss_claims = BossClaims {
        generation: view.subject_generation(&caller.uid),
        service_account: bound(Kind::ServiceAccount),
        pod: bound(Kind::Pod),
        secret: bound(Kind::Secret),
        sandbox: Some(scope),
    };
    let mut groups = caller.groups.clone();
    groups.retain(|group| group != auth::AUTHENTICATED_GROUP);
    Subject {
        sub: caller.uid.clone(),
        name: caller.username.clone(),
        groups,
        boss_claims,
        login: None,
    }
}

fn bound_pod(
    view: &View,
    namespace: &str,
    name: String,
    expected_uid: &str,
) -> Result<BoundObject, Error> {
    let uid = get_existing(view, &Key::new(Kind::Pod, namespace, &*name))?.metadata().uid.clone();
    if !expected_uid.is_empty() && uid != expected_uid {
        return Err(Error::NotFound(format!(
            "the pod {name} has the uid {uid}, not {expected_uid}"
        )));
    }
    Ok(BoundObject { namespace: namespace.to_owned(), name, uid })
}

fn get_existing<'a>(view: &'a View, key: &Key) -> Result<&'a Arc<Record>, Error> {
    view.get(key).ok_or_else(|| Error::NotFound(format!("{key} does not exist")))
}

/// Signs tokens with the active key. Cheap to clone.
#[derive(Clone)]
pub struct Issuer(Arc<IssuerInner>);

struct IssuerInner {
    cluster_id: ClusterId,
    sealer: Sealer,
    /// The most recently used key, cached because unsealing and parsing cost more than a signature.
    cached_key: Mutex<Option<Arc<jwt::SigningKey>>>,
}

impl Issuer {
    /// Creates an issuer that opens the signing keys with `sealer`.
    pub fn new(cluster_id: ClusterId, sealer: Sealer) -> Self {
        Self(Arc::new(IssuerInner { cluster_id, sealer, cached_key: Mutex::default() }))
    }

    /// Signs a service account's token that is valid only while the Secret exists.
    pub fn sign_for_secret(
        &self,
        view: &View,
        account: &Record,
        secret: &Record,
        now: u64,
    ) -> Result<String, Error> {
        let bound = |record: &Record| BoundObject {
            namespace: record.key.namespace.clone(),
            name: record.key.name.clone(),
            uid: record.metadata().uid.clone(),
        };
        let bindings = BossClaims { secret: Some(bound(secret)), ..BossClaims::default() };
        let subject = account_subject(view, bound(account), bindings);
        Ok(self.sign(view, subject, TOKEN_LIFETIME_MAX, now, Audience::Servers)?.token)
    }

    /// Signs a token that is valid from `now`, in seconds since the epoch.
    pub fn sign(
        &self,
        view: &View,
        subject: Subject,
        lifetime: Duration,
        now: u64,
        audience: Audience,
    ) -> Result<CreateTokenResponse, Error> {
        let key = self.key(view, now, &audience)?;
        let Subject { sub, name, groups, boss_claims, login } = subject;
        let login_ends = login.as_ref().map(|login| login.expires_at);
        let jti = login.map_or_else(|| Uid::random().to_string(), |login| login.token_id);
        let exp = now.saturating_add(lifetime.as_secs());
        let (aud, iss) = match audience {
            Audience::Servers | Audience::ThisServer => {
                (self.0.cluster_id.to_string(), ISSUER.to_owned())
            }
            Audience::External { audience, issuer } => (audience, issuer),
        };
        let registered =
            RegisteredClaims { iss, aud, sub, jti: jti.clone(), exp, nbf: now, iat: now };
        let claims = Claims { registered, name, groups, boss: boss_claims, login_ends };
        let token = key.sign(&claims).map_err(|error| Error::Unavailable(error.to_string()))?;
        if token.len() > jwt::TOKEN_BYTES_MAX {
            let problem = format!(
                "result in a token of {} bytes, the limit is {}",
                token.len(),
                jwt::TOKEN_BYTES_MAX
            );
            return Err(Error::invalid("groups", problem, "use fewer groups"));
        }
        Ok(CreateTokenResponse { token, token_id: jti, expires_at: Some(timestamp_at(exp)) })
    }

    fn key(
        &self,
        view: &View,
        now: u64,
        audience: &Audience,
    ) -> Result<Arc<jwt::SigningKey>, Error> {
        let published =
            || active_key(view, u64::MAX).filter(|_| matches!(audience, Audience::ThisServer));
        let (record, key) = active_key(view, now).or_else(published).ok_or_else(|| {
            Error::Unavailable(
                "there is no active signing key yet: check for a sealing key with bossctl get sealingkeys"
                    .to_owned(),
            )
        })?;
        let mut cached_key = self.0.cached_key.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = cached_key.as_ref().filter(|cached| cached.kid() == record.key.name) {
            return Ok(cached.clone());
        }
        let unsealed = Arc::new(self.unseal(key)?);
        *cached_key = Some(unsealed.clone());
        Ok(unsealed)
    }

    fn unseal(&self, key: &SigningKey) -> Result<jwt::SigningKey, Error> {
        let unusable = |problem: String| {
            Error::Unavailable(format!("the signing key cannot be used: {problem}"))
        };
        let sealed = key.spec.as_ref().and_then(|spec| spec.sealed_private_key.as_ref());
        let sealed = sealed.ok_or_else(|| unusable("the private key is missing".to_owned()))?;
        let unsealed = self.0.sealer.open_bytes(sealed, Kind::SigningKey, key.metadata.as_ref());
        let pem = unsealed.map_err(|error| unusable(error.to_string()))?;
        let pem = String::from_utf8(pem)
            .map_err(|_| unusable("the private key is not valid UTF-8".to_owned()))?;
        jwt::SigningKey::from_pem(&pem).map_err(|error| unusable(error.to_string()))
    }
}

/// Returns the newest key that is active and not yet retired.
fn active_key(view: &View, now: u64) -> Option<(&Arc<Record>, &SigningKey)> {
    let now = i64::try_from(now).unwrap_or(i64::MAX);
    let seconds_of = |time: Option<Timestamp>| time.map(|time| time.seconds);
    let keys = view.list(Kind::SigningKey, None);
    let keys = keys.filter_map(|record| Some((record, SigningKey::from_object(&record.object)?)));
    let active = keys.filter_map(|(record, key)| {
        let spec = key.spec.as_ref()?;
        let active_from = seconds_of(spec.active_from)?;
        (active_from <= now && seconds_of(spec.retired_from).is_none_or(|end| end > now))
            .then_some((active_from, record, key))
    });
    active.max_by_key(|(active_from, ..)| *active_from).map(|(_, record, key)| (record, key))
}

/// Returns whether the id looks like a truncated id of a token issued here.
pub fn is_truncated_id(id: &str) -> bool {
    let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
    if let Some(digits) = id.strip_prefix(LOGIN_ID_PREFIX) {
        return digits.len() < 2 * TOKEN_ID_BYTES && is_hex(digits);
    }
    // A UUID, such as 0d2a71c4-9f3e-4b1a-8c55-2f6f3d0c9a17.
    let fits_uuid = |(index, byte): (usize, u8)| match index {
        8 | 13 | 18 | 23 => byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    };
    (TRUNCATED_LEN_MIN..36).contains(&id.len()) && id.bytes().enumerate().all(fits_uuid)
}

#[cfg(test)]
mod tests;
