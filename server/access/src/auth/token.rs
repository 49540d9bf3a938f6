//! Parses bearer tokens from headers, and maps verified tokens to identities.

use std::sync::Arc;

use boss_base::jwt::{TokenError, VerifiedToken};
use boss_proto::{
    kind::Kind,
    limits::{TOKEN_BYTES_MAX, TOKEN_ID_LEN_MAX},
    peer::v1::{Credential, credential::Proof},
    v1::ObjectReference,
};
use boss_raft_state::rbac::{service_account_groups, service_account_username};
use http::{HeaderMap, header::AUTHORIZATION};
use serde::{Deserialize, Serialize};

use super::{
    AUTHENTICATED_GROUP, Error, Identity, Method, Role, Scope, check_user_names,
    service_account_uid,
};

/// The issuer of the cluster's tokens.
pub const ISSUER: &str = "boss";
const SCHEME: &str = "bearer ";

/// The claims of a token other than the registered ones. `name` and `groups` are required: an
/// absent list is not an empty one.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Claims {
    name: String,
    groups: Vec<String>,
    /// Present only in tokens signed by servers.
    #[serde(default)]
    boss: Option<BossClaims>,
    /// The time by which all tokens of the login have expired, in login tokens signed by servers.
    /// It is not inside `boss`, because older builds reject unknown fields there.
    #[serde(default)]
    login_ends: Option<u64>,
}

/// The claims that only servers set. Unknown fields are rejected.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BossClaims {
    /// The generation of the subject's credentials when the token was issued.
    pub generation: u64,
    /// The service account that the token is for.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account: Option<BoundObject>,
    /// The pod that the token is bound to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<BoundObject>,
    /// The Secret that the token is bound to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<BoundObject>,
    /// The scope of a sandbox token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<Scope>,
}

/// An object that must exist for the token to be valid.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BoundObject {
    /// The object's namespace.
    pub namespace: String,
    /// The object's name.
    pub name: String,
    /// Distinguishes the object from a later one with the same name.
    pub uid: String,
}

impl BoundObject {
    fn reference(&self, kind: Kind) -> ObjectReference {
        let Self { namespace, name, uid } = self.clone();
        ObjectReference { kind: kind.to_string(), namespace, name, uid }
    }
}

/// Returns the bearer token of a request; `None` only if there is no authorization header.
pub(super) fn from_headers(headers: &HeaderMap) -> Result<Option<&str>, Error> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(Error::MalformedHeader("the header appears more than once"));
    }
    let text = value.to_str().map_err(|_| Error::MalformedHeader("the value is not ASCII text"))?;
    let (scheme, token) = text
        .split_at_checked(SCHEME.len())
        .ok_or(Error::MalformedHeader("the value is not a bearer token"))?;
    if !scheme.eq_ignore_ascii_case(SCHEME) {
        return Err(Error::MalformedHeader("the value is not a bearer token"));
    }
    if token.is_empty() || token.contains(char::is_whitespace) {
        return Err(Error::MalformedHeader("the token is empty or contains whitespace"));
    }
    if token.len() > TOKEN_BYTES_MAX {
        return Err(Error::Token(TokenError::TooLong));
    }
    Ok(Some(token))
}

/// Returns the identity of a verified token. `key` is the registry's key that signed it; `None` for
/// a key from the server's files.
pub(super) fn identify(
    token: &str,
    verified: VerifiedToken<Claims>,
    key: Option<ObjectReference>,
) -> Result<Identity, Error> {
    let VerifiedToken { registered, claims: Claims { name, groups, boss, login_ends } } = verified;
    // Honor the scope whichever key signed the token, because ignoring it would grant more.
    let scope = boss.as_ref().and_then(|claims| claims.sandbox.clone());
    let boss_claims = boss.filter(|_| key.is_some());
    let login_ends = login_ends.filter(|_| key.is_some());
    let account = boss_claims.as_ref().and_then(|boss_claims| boss_claims.service_account.as_ref());
    let (sub, mut groups) = match account {
        Some(account) => {
            if name != service_account_username(&account.namespace, &account.name) {
                return Err(Error::TokenClaims(format!(
                    "the name {name:?} is not the service account's"
                )));
            }
            (service_account_uid(&account.uid), service_account_groups(&account.namespace))
        }
        None => {
            check_user_names(&name, &groups).map_err(Error::TokenClaims)?;
            (format!("user:{name}"), groups)
        }
    };
    if registered.sub != sub {
        return Err(Error::TokenClaims(format!(
            "sub is {:?}, but the name is {name:?}",
            registered.sub
        )));
    }
    if registered.jti.len() > TOKEN_ID_LEN_MAX {
        return Err(Error::TokenClaims(format!("jti has more than {TOKEN_ID_LEN_MAX} bytes")));
    }
    let pod = boss_claims
        .as_ref()
        .and_then(|boss_claims| boss_claims.pod.as_ref())
        .map(|pod| pod.reference(Kind::Pod));
    let account = account.map(|account| account.reference(Kind::ServiceAccount));
    let secret = boss_claims
        .as_ref()
        .and_then(|claims| Some(claims.secret.as_ref()?.reference(Kind::Secret)));
    let sandbox = scope.as_ref().map(Scope::reference);
    let bound_to = account.into_iter().chain(pod).chain(secret).chain(sandbox).chain(key).collect();
    groups.push(AUTHENTICATED_GROUP.to_owned());
    Ok(Identity {
        username: name,
        uid: registered.sub,
        groups,
        method: Method::Token,
        role: Role::User,
        expires_at: registered.exp,
        id_expires_at: login_ends.map_or(registered.exp, |end| end.max(registered.exp)),
        token_id: registered.jti,
        certificate_serial: String::new(),
        generation: boss_claims.map_or(registered.iat, |boss_claims| boss_claims.generation),
        bound_to,
        scope: scope.map(Arc::new),
        credential: Credential { proof: Some(Proof::Token(token.to_owned())) },
    })
}
