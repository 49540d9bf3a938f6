//! Tests of valid and invalid Boss tokens.

use serde_json::{Value, json};

use super::*;

const NOW: u64 = 1_700_000_000;
const LIFETIME_MAX: Duration = Duration::from_secs(3_600);

#[derive(Debug, PartialEq, Deserialize)]
struct Claims {
    groups: Vec<String>,
}

fn valid_claims() -> Value {
    json!({
        "iss": "us", "aud": "here", "sub": "user:anna", "jti": "1", "exp": NOW + 60, "nbf": NOW - 60,
        "iat": NOW - 60, "groups": ["builders"],
    })
}

fn claims_with(name: &str, value: Value) -> Value {
    let mut claims = valid_claims();
    claims[name] = value;
    claims
}

fn claims_without(name: &str) -> Value {
    let mut claims = valid_claims();
    claims.as_object_mut().unwrap().remove(name);
    claims
}

fn keys(key: &SigningKey) -> VerifyingKeys {
    VerifyingKeys::from_iter([VerifyingKey::from_pem(&key.public_pem()).unwrap()])
}

fn verify(keys: &VerifyingKeys, token: &str) -> Result<VerifiedToken<Claims>, TokenError> {
    let leeway = Duration::from_secs(5);
    keys.verify(
        token,
        &ExpectedClaims {
            audience: "here",
            issuer: "us",
            leeway,
            lifetime_max: LIFETIME_MAX,
            now: NOW,
        },
    )
}

fn base64(text: &str) -> String {
    base64url(text.as_bytes())
}

#[test]
fn a_valid_token_yields_its_claims() {
    let key = SigningKey::generate().unwrap();
    let verified = verify(&keys(&key), &key.sign(&valid_claims()).unwrap()).unwrap();
    assert_eq!(verified.claims, Claims { groups: vec!["builders".into()] });
    assert_eq!(verified.registered.sub, "user:anna");
}

#[test]
fn any_of_several_keys_is_found_by_its_id() {
    let one = SigningKey::generate().unwrap();
    let two = SigningKey::generate().unwrap();
    let both: VerifyingKeys = [&one, &two]
        .into_iter()
        .map(|key| VerifyingKey::from_pem(&key.public_pem()).unwrap())
        .collect();
    assert_eq!(both.len(), 2);
    verify(&both, &one.sign(&valid_claims()).unwrap()).unwrap();
    verify(&both, &two.sign(&valid_claims()).unwrap()).unwrap();
}

#[test]
fn claims_that_are_missing_or_wrong_are_refused() {
    let key = SigningKey::generate().unwrap();
    let keys = keys(&key);
    let check = |claims: &Value| verify(&keys, &key.sign(claims).unwrap()).unwrap_err();
    assert_eq!(check(&claims_with("exp", json!(NOW - 5))), TokenError::Expired);
    assert_eq!(check(&claims_with("nbf", json!(NOW + 6))), TokenError::NotYetValid);
    assert_eq!(check(&claims_with("aud", json!("there"))), TokenError::WrongAudience);
    assert_eq!(check(&claims_with("iss", json!("them"))), TokenError::WrongIssuer);
    let malformed = [
        claims_with("exp", json!((NOW + 60).to_string())),
        claims_with("exp", json!(1.5e9)),
        claims_with("exp", json!(-1)),
        claims_with("aud", json!(["here"])),
        claims_with("sub", json!("")),
        claims_with("jti", json!("")),
        claims_with("jti", json!(1)),
        claims_with("groups", json!("builders")),
    ];
    let missing = ["iss", "aud", "sub", "jti", "exp", "nbf", "iat", "groups"].map(claims_without);
    for claims in malformed.iter().chain(&missing) {
        assert!(matches!(check(claims), TokenError::BadClaims(_)), "{claims}");
    }
}

#[test]
fn time_limits_are_extended_by_exactly_the_leeway() {
    let key = SigningKey::generate().unwrap();
    verify(&keys(&key), &key.sign(&claims_with("exp", json!(NOW - 4))).unwrap()).unwrap();
    verify(&keys(&key), &key.sign(&claims_with("nbf", json!(NOW + 5))).unwrap()).unwrap();
    verify(&keys(&key), &key.sign(&claims_with("exp", json!(NOW - 60 + 3_600))).unwrap()).unwrap();
    for exp in [NOW - 60 + 3_601, u64::MAX] {
        let token = key.sign(&claims_with("exp", json!(exp))).unwrap();
        assert!(
            matches!(verify(&keys(&key), &token), Err(TokenError::BadClaims(_))),
            "the lifetime exceeds the maximum"
        );
    }
    verify(&keys(&key), &key.sign(&claims_with("iat", json!(NOW + 5))).unwrap()).unwrap();
    let future_token = key.sign(&claims_with("iat", json!(NOW + 6))).unwrap();
    assert_eq!(
        verify(&keys(&key), &future_token),
        Err(TokenError::NotYetValid),
        "issued in the future"
    );
}

#[test]
fn a_foreign_key_is_rejected_even_with_a_known_key_id() {
    let ours = SigningKey::generate().unwrap();
    let theirs = SigningKey::generate().unwrap();
    let foreign = theirs.sign(&valid_claims()).unwrap();
    assert_eq!(verify(&keys(&ours), &foreign).unwrap_err(), TokenError::UnknownKey);

    let signed = ours.sign(&valid_claims()).unwrap();
    let (header, _) = signed.split_once('.').unwrap();
    let (_, rest) = foreign.split_once('.').unwrap();
    assert_eq!(
        verify(&keys(&ours), &format!("{header}.{rest}")).unwrap_err(),
        TokenError::BadSignature
    );
}

#[test]
fn unsigned_tokens_and_other_algorithms_are_refused() {
    let key = SigningKey::generate().unwrap();
    let payload = base64(&valid_claims().to_string());
    for algorithm in ["none", "None", "HS256", "ES256", "RS256"] {
        let header =
            base64(&json!({ "typ": "JWT", "alg": algorithm, "kid": key.kid() }).to_string());
        for signature in ["", "AAAA"] {
            let token = format!("{header}.{payload}.{signature}");
            assert!(
                matches!(verify(&keys(&key), &token), Err(TokenError::Malformed(_))),
                "{algorithm}"
            );
        }
    }
    let header = base64(&json!({ "typ": "JWT", "alg": "EdDSA", "kid": key.kid() }).to_string());
    assert_eq!(verify(&keys(&key), &format!("{header}.{payload}.")), Err(TokenError::BadSignature));
    let header = base64(&json!({ "typ": "JWT", "alg": "EdDSA" }).to_string());
    assert!(matches!(
        verify(&keys(&key), &format!("{header}.{payload}.")),
        Err(TokenError::Malformed(_))
    ));
}

#[test]
fn oversized_tokens_and_junk_are_refused() {
    let key = SigningKey::generate().unwrap();
    let oversized =
        key.sign(&claims_with("groups", json!(vec!["x".repeat(TOKEN_BYTES_MAX)]))).unwrap();
    assert_eq!(verify(&keys(&key), &oversized), Err(TokenError::TooLong));
    for junk in ["", ".", "..", "a.b", "a.b.c", "a.b.c.d", "\u{0}", "ü.ü.ü"] {
        assert!(matches!(verify(&keys(&key), junk), Err(TokenError::Malformed(_))), "{junk:?}");
    }
}

#[test]
fn keys_round_trip_through_owner_only_files() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("token.key");
    let key = SigningKey::generate().unwrap();
    key.save(&path).unwrap();
    assert!(!crate::files::is_open_to_others(&path).unwrap());
    let loaded = SigningKey::load(&path).unwrap();
    assert_eq!(loaded.kid(), key.kid());
    verify(&keys(&key), &loaded.sign(&valid_claims()).unwrap()).unwrap();
}

#[test]
fn keys_other_than_ed25519_are_rejected() {
    let other = crate::pki::generate_key().unwrap();
    assert!(SigningKey::from_pem(&other.serialize_pem()).is_err());
    assert!(VerifyingKey::from_pem(&other.public_key_pem()).is_err());
    assert!(VerifyingKey::from_pem("junk").is_err());
    assert!(SigningKey::load(std::path::Path::new("/")).is_err());
}

#[test]
fn base64url_matches_the_rfc_test_vectors() {
    let encoded = ["", "f", "fo", "foo", "foob"].map(|text| base64url(text.as_bytes()));
    assert_eq!(encoded, ["", "Zg", "Zm8", "Zm9v", "Zm9vYg"]);
    assert_eq!(base64url(&[0xfb, 0xff]), "-_8");
}
