//! The `[auth.oidc]` section, which configures the identity provider for logins, and
//! `tokens.issuer`, the issuer in tokens for external services. Key files are not read here.

use std::{path::Path, time::Duration};

use boss_base::config::{Problems, Section};
use boss_proto::limits::TOKEN_LIFETIME_MAX;
use boss_server_access::auth::oidc::Settings;

/// The default login lifetime: one working day. Users then log in again, and the provider confirms
/// that they still have access.
const LIFETIME_DEFAULT: Duration = Duration::from_secs(12 * 3_600);
/// The shortest useful login lifetime.
const LIFETIME_MIN: Duration = Duration::from_secs(60);
const PREFIX_DEFAULT: &str = "oidc:";
/// The default claim for the user name. A provider never reassigns a `sub` value to another user.
const USER_CLAIM_DEFAULT: &str = "sub";

/// Reads the section. Returns `None` if it is absent or incomplete.
pub(super) fn read(
    root: &mut Section,
    config_dir: &Path,
    problems: &mut Problems,
) -> Option<Settings> {
    let mut auth = root.section("auth", problems);
    let section = auth.has("oidc").then(|| auth.section("oidc", problems));
    auth.finish(problems);
    let mut section = section?;
    let issuer = section.required_text("issuer", problems);
    let client_id = section.required_text("client_id", problems);
    let keys = section.required_text("keys", problems).map(|path| config_dir.join(path));
    let user_claim =
        section.text("user_claim", problems).unwrap_or_else(|| USER_CLAIM_DEFAULT.to_owned());
    let groups_claim = section.text("groups_claim", problems);
    let prefix = section.text("prefix", problems).unwrap_or_else(|| PREFIX_DEFAULT.to_owned());
    let lifetime = section.number("lifetime_seconds", problems).map(Duration::from_secs);
    let scope = section.text("scope", problems);
    let ca = section.text("ca", problems).map(|path| config_dir.join(path));
    section.finish(problems);
    if !prefix.ends_with(':') || prefix.starts_with("system:") || prefix.starts_with("boss:") {
        problems.add(
            "auth.oidc.prefix",
            "must end with a colon and not start with a reserved prefix: system:, boss:",
        );
    }
    let lifetime_max = lifetime.unwrap_or(LIFETIME_DEFAULT);
    if !(LIFETIME_MIN..=TOKEN_LIFETIME_MAX).contains(&lifetime_max) {
        let min = LIFETIME_MIN.as_secs();
        let max = TOKEN_LIFETIME_MAX.as_secs();
        problems.add(
            "auth.oidc.lifetime_seconds",
            format!("must be {min} to {max}, not {}", lifetime_max.as_secs()),
        );
    }
    Some(Settings {
        issuer: issuer?,
        client_id: client_id?,
        keys: keys?,
        user_claim,
        groups_claim,
        prefix,
        lifetime_max,
        scope,
        ca,
    })
}

/// Reads `tokens.issuer`. External services append a path to it, so it must be a URL without a
/// query, fragment or trailing slash.
pub(super) fn read_own_issuer(tokens: &mut Section, problems: &mut Problems) -> Option<String> {
    let issuer = tokens.text("issuer", problems)?;
    let address = issuer.strip_prefix("https://").unwrap_or_default();
    if address.is_empty() || address.ends_with('/') || address.contains(['?', '#', ' ']) {
        return problems
            .none("tokens.issuer", "must be an address of this form: https://boss.example.com");
    }
    Some(issuer)
}
