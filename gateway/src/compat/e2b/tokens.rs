//! The access token of a sandbox: a sandbox token, followed by the defaults of its commands. Calls into a sandbox bring nothing else,
//! and may not read its pod.

use std::{collections::VecDeque, sync::Mutex};

use base64::{
    Engine,
    engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD},
};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use subtle::ConstantTimeEq;

use crate::proxy::sandbox::E2B_TOKEN_SEPARATOR;

/// A request with a signed link is compared with each of them.
const RECENT_MAX: usize = 1_024;

/// As whom and where commands run unless they say otherwise. Not signed: the token's holder may choose any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Defaults {
    /// Empty for `user`.
    pub(super) user: String,
    /// Empty for the user's home.
    pub(super) workdir: String,
}

/// The pod that a sandbox token names. Not verified: the servers do that with each call.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Scope {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
}

pub(super) fn join(token: &str, defaults: &Defaults) -> String {
    let defaults = serde_json::to_vec(defaults).expect("it has only text");
    format!("{token}{E2B_TOKEN_SEPARATOR}{}", URL_SAFE_NO_PAD.encode(defaults))
}

pub(super) fn split(access_token: &str) -> Option<(&str, Scope, Defaults)> {
    #[derive(Deserialize)]
    struct Claims {
        boss: Own,
    }
    #[derive(Deserialize)]
    struct Own {
        sandbox: Scope,
    }
    fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
    }
    let (token, defaults) = access_token.split_once(E2B_TOKEN_SEPARATOR)?;
    let claims: Claims = decode(token.split('.').nth(1)?)?;
    Some((token, claims.boss.sandbox, decode(defaults)?))
}

/// What a link to a file is signed with.
pub(super) struct Signed<'a> {
    pub(super) path: &'a str,
    /// `read` or `write`.
    pub(super) operation: &'a str,
    pub(super) user: &'a str,
    pub(super) expiration: Option<&'a str>,
}

impl Signed<'_> {
    fn signature(&self, access_token: &str) -> String {
        let Self { path, operation, user, expiration } = self;
        let expiration = expiration.map(|it| format!(":{it}")).unwrap_or_default();
        let text = format!("{path}:{operation}:{user}:{access_token}{expiration}");
        format!("v1_{}", STANDARD_NO_PAD.encode(digest(&SHA256, text.as_bytes())))
    }
}

/// The access tokens that were issued last. The SDK signs links itself, with a hash of the token, and a link names no sandbox.
#[derive(Default)]
pub(super) struct Recent(Mutex<VecDeque<String>>);

impl Recent {
    pub(super) fn add(&self, access_token: &str) {
        let mut tokens = self.0.lock().expect("no holder panics");
        tokens.truncate(RECENT_MAX - 1);
        tokens.push_front(access_token.to_owned());
    }

    /// The token with which a link was signed.
    pub(super) fn find(&self, link: &Signed<'_>, signature: &str) -> Option<String> {
        // A plus that was not escaped has become a space.
        let signature = signature.replace(' ', "+");
        let tokens = self.0.lock().expect("no holder panics");
        let fits =
            |token: &&String| link.signature(token).as_bytes().ct_eq(signature.as_bytes()).into();
        tokens.iter().find(fits).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_access_token_gives_back_its_pod_and_its_defaults() {
        let claims =
            r#"{"boss":{"generation":1,"sandbox":{"namespace":"a","name":"b","uid":"c"}}}"#;
        let token = format!("head.{}.signature", URL_SAFE_NO_PAD.encode(claims));
        let defaults = Defaults { user: "root".to_owned(), workdir: "/a~b".to_owned() };
        let joined = join(&token, &defaults);
        let (bare, scope, found) = split(&joined).unwrap();
        assert_eq!(
            (bare, &*scope.namespace, &*scope.name, found),
            (&*token, "a", "b", defaults.clone())
        );
        let of_a_user = format!("head.{}.signature", URL_SAFE_NO_PAD.encode(r#"{"boss":{}}"#));
        assert!(split(&join(&of_a_user, &defaults)).is_none() && split(&token).is_none());
    }

    #[test]
    fn a_link_is_good_for_its_own_path_and_operation_only() {
        let recent = Recent::default();
        ["one", "two"].into_iter().for_each(|token| recent.add(token));
        let link = Signed { path: "/a", operation: "read", user: "", expiration: Some("5") };
        let signature = link.signature("one");
        assert_eq!(recent.find(&link, &signature).as_deref(), Some("one"));
        assert_eq!(recent.find(&Signed { path: "/b", ..link }, &signature), None);
        assert_eq!(recent.find(&Signed { operation: "write", ..link }, &signature), None);
        assert_eq!(recent.find(&Signed { expiration: None, ..link }, &signature), None);
    }
}
