//! Warns when a token is about to expire. Reads its claims without verifying them, which only
//! servers do.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::Deserialize;

const DAY_SECONDS: u64 = 24 * 3_600;
/// How many days before expiry the warning starts, which gives the user time to get a new token.
const WARN_BEFORE_DAYS: u64 = 7;
/// Shorter-lived tokens get no warning, because their users renew them routinely.
const LIFETIME_MIN_DAYS: u64 = 14;

#[derive(Deserialize)]
struct Claims {
    iat: u64,
    exp: u64,
}

/// Returns the warning for a token at `now`, in Unix seconds, if one is due.
pub(super) fn warning(token: &str, now: u64) -> Option<String> {
    let payload = URL_SAFE_NO_PAD.decode(token.trim().split('.').nth(1)?).ok()?;
    let Claims { iat, exp } = serde_json::from_slice(&payload).ok()?;
    let days = exp.checked_sub(now)? / DAY_SECONDS;
    let is_long_lived = exp.saturating_sub(iat) >= LIFETIME_MIN_DAYS * DAY_SECONDS;
    (is_long_lived && days < WARN_BEFORE_DAYS).then(|| {
        let expiry = match days {
            0 => "today".to_owned(),
            1 => "in a day".to_owned(),
            days => format!("in {days} days"),
        };
        format!("Warning: your token expires {expiry}: bossctl login; or, where the cluster was created, sudo bossctl cluster up, or bossctl cluster token --admin")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_700_000_000;

    fn warning_for(lifetime_days: u64, left_days: u64) -> Option<String> {
        let end = NOW + left_days * DAY_SECONDS + 60;
        let claims = format!("{{\"iat\": {}, \"exp\": {end}}}", end - lifetime_days * DAY_SECONDS);
        warning(&format!("e30.{}.c2ln\n", URL_SAFE_NO_PAD.encode(claims)), NOW)
    }

    #[test]
    fn a_long_lived_token_warns_a_week_before_it_expires() {
        assert_eq!(warning_for(30, 7), None);
        assert!(warning_for(30, 6).is_some_and(|text| text.contains("in 6 days")));
        assert!(warning_for(30, 0).is_some_and(|text| text.contains("today")));
        assert_eq!(warning_for(1, 0), None, "short-lived tokens get no warning");
        assert_eq!(warning("no token", NOW), None);
        assert_eq!(warning("e30.e30.c2ln", NOW), None);
    }
}
