//! Tests of tokens at and just above their limits.

use boss_base::jwt::TokenError;
use boss_proto::{
    limits::{BOOTSTRAP_TOKEN_LIFETIME_MAX, TOKEN_BYTES_MAX, TOKEN_LIFETIME_MAX},
    v1::{self, ObjectMeta, SigningKeySpec},
};
use boss_server_fixtures::registry_with;

use super::*;

/// Asserts that tokens signed with the fixture's key may have this lifetime, and no longer one.
#[track_caller]
fn check_lifetime(fixture: &Fixture, max: Duration) {
    let with_lifetime = |seconds: u64| {
        let token = fixture.token(|claims| claims["exp"] = (NOW + seconds).into());
        fixture.authenticate(&format!("Bearer {token}"))
    };
    assert_eq!(with_lifetime(max.as_secs()).unwrap().expires_at, NOW + max.as_secs());
    let refused = with_lifetime(max.as_secs() + 1);
    assert!(matches!(refused, Err(Error::Token(TokenError::BadClaims(_)))), "{refused:?}");
}

#[test]
fn tokens_signed_with_a_key_file_may_have_the_bootstrap_lifetime() {
    check_lifetime(&Fixture::new(), BOOTSTRAP_TOKEN_LIFETIME_MAX);
}

#[test]
fn tokens_signed_with_a_registry_key_may_have_the_regular_lifetime() {
    let key = SigningKey::generate().unwrap();
    let metadata = ObjectMeta { name: key.kid().to_owned(), ..ObjectMeta::default() };
    let spec = SigningKeySpec {
        public_key: key.public_key().to_vec().into(),
        ..SigningKeySpec::default()
    };
    let view = registry_with([v1::SigningKey {
        metadata: Some(metadata),
        spec: Some(spec),
        ..Default::default()
    }]);
    let Fixture { authenticator, ca, .. } = Fixture::new();
    check_lifetime(
        &Fixture { authenticator: authenticator.with_registry(move || view.clone()), key, ca },
        TOKEN_LIFETIME_MAX,
    );
}

#[test]
fn a_token_is_parsed_only_up_to_the_size_limit() {
    let fixture = Fixture::new();
    let refusal =
        |bytes: usize| match fixture.authenticate(&format!("Bearer {}", "a".repeat(bytes))) {
            Err(Error::Token(refusal)) => refusal,
            other => panic!("{other:?}"),
        };
    assert!(matches!(refusal(TOKEN_BYTES_MAX), TokenError::Malformed(_)));
    assert_eq!(refusal(TOKEN_BYTES_MAX + 1), TokenError::TooLong);
}
