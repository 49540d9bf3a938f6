//! The access token of an E2B sandbox: a sandbox token followed by the defaults for its commands.
//! Requests into a sandbox carry nothing else, and may not read its pod.

use std::{collections::VecDeque, sync::Mutex};

use base64::{
    Engine,
    engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD},
};
use boss_proto::peer::v1::SignedLink;
use boss_proxy::sandbox::E2B_TOKEN_SEPARATOR;
use futures_util::future::BoxFuture;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use subtle::ConstantTimeEq;

/// The number of tokens to remember. A signed link is checked against each of them.
const RECENT_MAX: usize = 1_024;

/// The default user and working directory of commands. They are not signed, because the token's
/// holder may choose any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Defaults {
    /// The user. Empty means `user`.
    pub(super) user: String,
    /// The working directory. Empty means the user's home.
    pub(super) workdir: String,
    /// The user's home directory, if [`Defaults::look_up_home`] has found it.
    #[serde(skip)]
    pub(super) home: Option<String>,
}

/// The pod that a sandbox token names. It is not verified here; the servers verify the token on
/// every request.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Scope {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) uid: String,
}

pub(super) fn join(token: &str, defaults: &Defaults) -> String {
    let defaults = serde_json::to_vec(defaults).expect("the defaults are serializable");
    format!("{token}{E2B_TOKEN_SEPARATOR}{}", URL_SAFE_NO_PAD.encode(defaults))
}

pub(super) fn split(access_token: &str) -> Option<(&str, Scope, Defaults)> {
    #[derive(Deserialize)]
    struct Claims {
        boss: BossClaims,
    }
    #[derive(Deserialize)]
    struct BossClaims {
        sandbox: Scope,
    }
    fn decode<T: DeserializeOwned>(part: &str) -> Option<T> {
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
    }
    let (token, defaults) = access_token.split_once(E2B_TOKEN_SEPARATOR)?;
    let claims: Claims = decode(token.split('.').nth(1)?)?;
    Some((token, claims.boss.sandbox, decode(defaults)?))
}

fn signature(link: &SignedLink, access_token: &str) -> String {
    let SignedLink { path, operation, user, expiration, .. } = link;
    let expiration = expiration.as_ref().map(|time| format!(":{time}")).unwrap_or_default();
    let text = format!("{path}:{operation}:{user}:{access_token}{expiration}");
    format!("v1_{}", STANDARD_NO_PAD.encode(digest(&SHA256, text.as_bytes())))
}

/// A callback that queries the other servers for the token that signed a link.
type PeerLookup = Box<dyn Fn(SignedLink) -> BoxFuture<'static, Option<String>> + Send + Sync>;

/// The access tokens that this process has issued most recently. E2B's SDK signs links itself with
/// a hash of the token, and a link names no sandbox, so verifying one requires the token.
#[derive(Default)]
pub struct AccessTokens {
    recent: Mutex<VecDeque<String>>,
    peer_lookup: Option<PeerLookup>,
}

impl AccessTokens {
    /// Creates the store for a server. `lookup` calls [`AccessTokens::find_local`] on the other servers.
    pub fn with_peers(
        lookup: impl Fn(SignedLink) -> BoxFuture<'static, Option<String>> + Send + Sync + 'static,
    ) -> Self {
        Self { recent: Mutex::default(), peer_lookup: Some(Box::new(lookup)) }
    }

    pub(super) fn add(&self, access_token: &str) {
        let mut tokens = self.recent.lock().expect("the mutex is not poisoned");
        tokens.truncate(RECENT_MAX - 1);
        tokens.push_front(access_token.to_owned());
    }

    /// Returns the token that signed a link, if this process has it.
    #[must_use]
    pub fn find_local(&self, link: &SignedLink) -> Option<String> {
        let tokens = self.recent.lock().expect("the mutex is not poisoned");
        let is_signer = |token: &&String| {
            signature(link, token).as_bytes().ct_eq(link.signature.as_bytes()).into()
        };
        tokens.iter().find(is_signer).cloned()
    }

    /// Returns the token that signed a link, whichever server issued it.
    pub(super) async fn find(&self, link: SignedLink) -> Option<String> {
        if let Some(token) = self.find_local(&link) {
            return Some(token);
        }
        let lookup = self.peer_lookup.as_ref()?;
        lookup(link).await.inspect(|token| self.add(token))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_access_token_yields_its_pod_and_its_defaults() {
        let claims =
            r#"{"boss":{"generation":1,"sandbox":{"namespace":"a","name":"b","uid":"c"}}}"#;
        let token = format!("head.{}.signature", URL_SAFE_NO_PAD.encode(claims));
        let defaults = Defaults { user: "root".to_owned(), workdir: "/a~b".to_owned(), home: None };
        let joined = join(&token, &defaults);
        let (bare, scope, found) = split(&joined).unwrap();
        assert_eq!(
            (bare, &*scope.namespace, &*scope.name, found),
            (&*token, "a", "b", defaults.clone())
        );
        let user_token = format!("head.{}.signature", URL_SAFE_NO_PAD.encode(r#"{"boss":{}}"#));
        assert!(split(&join(&user_token, &defaults)).is_none() && split(&token).is_none());
    }

    #[test]
    fn a_link_is_valid_only_for_its_own_path_and_operation() {
        let tokens = AccessTokens::default();
        ["one", "two"].into_iter().for_each(|token| tokens.add(token));
        let path = "/a".into();
        let operation = "read".into();
        let expiration = Some("5".into());
        let mut link = SignedLink { path, operation, expiration, ..SignedLink::default() };
        link.signature = signature(&link, "one");
        assert_eq!(tokens.find_local(&link).as_deref(), Some("one"));
        for changed in [
            SignedLink { path: "/b".into(), ..link.clone() },
            SignedLink { operation: "write".into(), ..link.clone() },
            SignedLink { expiration: None, ..link },
        ] {
            assert_eq!(tokens.find_local(&changed), None);
        }
    }
}
