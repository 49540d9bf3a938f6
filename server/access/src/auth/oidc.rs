//! Verifies ID tokens of an OpenID Connect provider with its public keys from a file, and maps them
//! to users. Never connects to the provider or to any URL in a token.

use std::{path::PathBuf, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use boss_base::{
    files,
    jwt::{BadKeySet, ExpectedId, IdToken, KEY_SET_BYTES_MAX, KeySet},
    tasks::{OnExit, Tasks},
    text,
};
use boss_proto::limits::{GROUPS_PER_USER_MAX, LOGIN_AGE_MAX, USER_NAME_LEN_MAX};
use serde_json::{Map, Value};

use super::{Error, check_user_names};

/// The tolerated clock skew between the provider and the servers.
const LEEWAY: Duration = Duration::from_secs(30);
/// How often the provider's key file is reloaded.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// The claim that says whether the user's email address is verified.
const EMAIL_VERIFIED: &str = "email_verified";

/// The settings of an identity provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The provider's issuer, as it appears in its tokens.
    pub issuer: String,
    /// This cluster's client id at the provider.
    pub client_id: String,
    /// A file with the provider's public keys, as a JSON Web Key Set.
    pub keys: PathBuf,
    /// The claim that names the user.
    pub user_claim: String,
    /// The claim that lists the user's groups; `None` to ignore groups.
    pub groups_claim: Option<String>,
    /// The prefix for every user and group name, which keeps them distinct from Boss's own.
    pub prefix: String,
    /// The longest lifetime of a token issued for an ID token.
    pub lifetime_max: Duration,
    /// The scopes that the console's login requests.
    pub scope: Option<String>,
    /// The CA of the provider's certificate, for the console's login.
    pub ca: Option<PathBuf>,
}

/// A user authenticated by the provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OidcUser {
    /// The user name, with the prefix.
    pub name: String,
    /// The groups, each with the prefix.
    pub groups: Vec<String>,
    /// The time of the login, in seconds since the Unix epoch.
    pub logged_in_at: u64,
}

/// The provider's keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BadKeys {
    /// The file cannot be read.
    #[error("failed to read {}: {error}", path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The underlying error.
        error: std::io::Error,
    },
    /// The file is not a valid key set.
    #[error("{}: {problem}", path.display())]
    Unusable {
        /// The path of the file.
        path: PathBuf,
        /// A description of the problem.
        problem: BadKeySet,
    },
}

/// Verifies the ID tokens of one provider. Cheap to clone.
#[derive(Clone)]
pub struct Provider(Arc<ProviderInner>);

struct ProviderInner {
    settings: Settings,
    keys: ArcSwap<KeySet>,
}

impl Provider {
    /// Loads the provider's keys from their file.
    pub fn load(settings: Settings) -> Result<Self, BadKeys> {
        let keys = read(&settings)?;
        warn_about_unsupported_keys(&keys);
        let keys = ArcSwap::from_pointee(keys);
        Ok(Self(Arc::new(ProviderInner { settings, keys })))
    }

    /// Returns the provider's settings.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// Reloads the key file periodically. An unusable file is ignored.
    pub fn reload_on_change(&self, tasks: &Tasks) {
        let provider = self.clone();
        let token = tasks.token();
        tasks.spawn("oidc-keys", OnExit::Log, async move {
            let reload_loop = async {
                loop {
                    tokio::time::sleep(RELOAD_INTERVAL).await;
                    provider.reload();
                }
            };
            token.run_until_cancelled(reload_loop).await;
        });
    }

    /// Returns the longest lifetime of a token issued for an ID token.
    #[must_use]
    pub fn lifetime_max(&self) -> Duration {
        self.0.settings.lifetime_max
    }

    /// Returns the time by which every token for this login has expired, in seconds since the Unix
    /// epoch.
    #[must_use]
    pub fn login_expiry(&self, user: &OidcUser) -> u64 {
        let longest = LOGIN_AGE_MAX + LEEWAY + self.lifetime_max();
        user.logged_in_at.saturating_add(longest.as_secs())
    }

    /// Verifies an ID token at the time `now`, and returns its user.
    pub fn identify(
        &self,
        id_token: &str,
        nonce: Option<&str>,
        now: u64,
    ) -> Result<OidcUser, Error> {
        let settings = &self.0.settings;
        let expected = ExpectedId {
            issuer: &settings.issuer,
            client_id: &settings.client_id,
            nonce,
            leeway: LEEWAY,
            age_max: LOGIN_AGE_MAX,
            now,
        };
        let token =
            self.0.keys.load().verify_id_token(id_token, &expected).map_err(Error::IdToken)?;
        user_from_claims(settings, &token).map_err(Error::TokenClaims)
    }

    fn reload(&self) {
        match read(&self.0.settings) {
            Ok(keys) => {
                if !keys.kids().eq(self.0.keys.load().kids()) {
                    tracing::info!(keys = ?keys.kids().collect::<Vec<_>>(), "the provider's keys were reloaded");
                    warn_about_unsupported_keys(&keys);
                }
                self.0.keys.store(Arc::new(keys));
            }
            Err(error) => {
                tracing::warn!(%error, "reloading the provider's keys failed; keeping the previous ones")
            }
        }
    }
}

fn read(settings: &Settings) -> Result<KeySet, BadKeys> {
    let path = &settings.keys;
    let bytes = files::read_bounded(path, KEY_SET_BYTES_MAX)
        .map(text::normalize)
        .map_err(|error| BadKeys::Unreadable { path: path.clone(), error })?;
    KeySet::from_json(&bytes).map_err(|problem| BadKeys::Unusable { path: path.clone(), problem })
}

/// Warns about unsupported keys, whose tokens would otherwise be rejected for no visible reason.
fn warn_about_unsupported_keys(keys: &KeySet) {
    for key in keys.malformed_keys() {
        tracing::warn!(%key, "skipping an unsupported key of the provider: its tokens will be rejected");
    }
}

/// Maps the claims of a verified token to a user.
fn user_from_claims(settings: &Settings, token: &IdToken) -> Result<OidcUser, String> {
    let Settings { user_claim, prefix, .. } = settings;
    let name = match token.claims.get(user_claim) {
        Some(Value::String(name)) => validate_name(user_claim, name)?,
        Some(_) => return Err(format!("{user_claim} is not a string")),
        None => return Err(format!("{user_claim} is missing")),
    };
    // Otherwise a user who can edit their email address could impersonate any other user.
    if user_claim == "email" && token.claims.get(EMAIL_VERIFIED) != Some(&Value::Bool(true)) {
        return Err(format!("{EMAIL_VERIFIED} is not true"));
    }
    let groups = match &settings.groups_claim {
        Some(claim) => groups(claim, &token.claims)?,
        None => Vec::new(),
    };
    let prefixed = |name: &str| format!("{prefix}{name}");
    let user = OidcUser {
        name: prefixed(name),
        groups: groups.into_iter().map(prefixed).collect(),
        logged_in_at: token.issued_at,
    };
    // The prefix already rules out reserved names. Check anyway, in case the rules for prefixes or
    // reserved names change.
    check_user_names(&user.name, &user.groups)?;
    Ok(user)
}

/// Reads the groups claim. It may be absent, but otherwise must be a string or a list of strings.
fn groups<'a>(claim: &str, claims: &'a Map<String, Value>) -> Result<Vec<&'a str>, String> {
    let type_error = || format!("{claim} is neither a string nor a list of strings");
    let names: Vec<&str> = match claims.get(claim) {
        None if is_omitted(claim, claims) => {
            return Err(format!(
                "{claim} is omitted because the user is in more groups than fit into a token: configure the provider to \
                list only the relevant groups"
            ));
        }
        None => Vec::new(),
        Some(Value::String(name)) => vec![name],
        Some(Value::Array(names)) => {
            names.iter().map(Value::as_str).collect::<Option<_>>().ok_or_else(type_error)?
        }
        Some(_) => return Err(type_error()),
    };
    if names.len() > GROUPS_PER_USER_MAX {
        return Err(format!(
            "{claim} has {} groups, the limit is {GROUPS_PER_USER_MAX}",
            names.len()
        ));
    }
    names.into_iter().map(|name| validate_name(claim, name)).collect()
}

/// Returns whether the provider omitted the claim and signals that it must be fetched separately
/// (OpenID Connect Core, section 5.6.2). Boss does not fetch it, and must not treat the user as
/// having no groups.
fn is_omitted(claim: &str, claims: &Map<String, Value>) -> bool {
    let distributed_claim = claims.get("_claim_names").and_then(|names| names.get(claim));
    distributed_claim.is_some()
        || (claim == "groups" && claims.get("hasgroups") == Some(&Value::Bool(true)))
}

fn validate_name<'a>(claim: &str, name: &'a str) -> Result<&'a str, String> {
    if name.is_empty() || name.len() > USER_NAME_LEN_MAX {
        return Err(format!(
            "{claim} has a name that is empty or longer than {USER_NAME_LEN_MAX} bytes"
        ));
    }
    if name.chars().any(char::is_control) {
        return Err(format!("{claim} has a name with control characters"));
    }
    Ok(name)
}

#[cfg(test)]
mod tests;
