//! Tests of the mapping from ID tokens to users. Token verification is tested with its
//! implementation.

mod limits;

use boss_base::jwt::{
    TokenError,
    testing::{ProviderKey, key_set},
};
use serde_json::json;

use super::*;

const NOW: u64 = 1_700_000_000;

struct Fixture {
    dir: tempfile::TempDir,
    key: ProviderKey,
    settings: Settings,
}

fn fixture() -> Fixture {
    let dir = tempfile::tempdir().unwrap();
    let key = ProviderKey::generate("k1");
    let settings = Settings {
        issuer: "https://id.example".into(),
        client_id: "boss".into(),
        keys: dir.path().join("keys.json"),
        user_claim: "sub".into(),
        groups_claim: Some("groups".into()),
        prefix: "oidc:".into(),
        lifetime_max: Duration::from_secs(3_600),
        scope: None,
        ca: None,
    };
    std::fs::write(&settings.keys, key_set([&key]).to_string()).unwrap();
    Fixture { dir, key, settings }
}

fn claims(change: impl FnOnce(&mut Value)) -> Value {
    let mut claims = json!({
        "iss": "https://id.example", "aud": "boss", "sub": "anna", "exp": NOW + 300, "iat": NOW - 5,
        "groups": ["builders", "system:admins", "system:masters"], "email": "anna@example.com",
    });
    change(&mut claims);
    claims
}

impl Fixture {
    fn identify(&self, claims: &Value) -> Result<OidcUser, Error> {
        Provider::load(self.settings.clone()).unwrap().identify(&self.key.sign(claims), None, NOW)
    }
}

#[test]
fn names_and_groups_get_the_prefix_and_so_are_never_reserved() {
    let user = fixture().identify(&claims(|_| {})).unwrap();
    let groups =
        ["oidc:builders", "oidc:system:admins", "oidc:system:masters"].map(str::to_owned).to_vec();
    assert_eq!(user, OidcUser { name: "oidc:anna".into(), groups, logged_in_at: NOW - 5 });
}

#[test]
fn a_prefix_that_produces_reserved_names_rejects_the_login() {
    let fixture = fixture();
    for (prefix, sub) in [("system:", "node:n1"), ("", "system:node:n1")] {
        let settings = Settings { prefix: prefix.into(), ..fixture.settings.clone() };
        let claims = claims(|claims| claims["sub"] = json!(sub));
        let result =
            Provider::load(settings).unwrap().identify(&fixture.key.sign(&claims), None, NOW);
        assert!(matches!(result, Err(Error::TokenClaims(_))), "{result:?}");
    }
}

#[test]
fn groups_are_optional_and_used_only_if_a_claim_is_configured() {
    let mut fixture = fixture();
    let no_groups = claims(|claims| drop(claims.as_object_mut().unwrap().remove("groups")));
    assert_eq!(fixture.identify(&no_groups).unwrap().groups, Vec::<String>::new());
    let one_group = claims(|claims| claims["groups"] = json!("builders"));
    assert_eq!(fixture.identify(&one_group).unwrap().groups, ["oidc:builders"]);
    fixture.settings.groups_claim = None;
    assert_eq!(fixture.identify(&claims(|_| {})).unwrap().groups, Vec::<String>::new());
}

#[test]
fn a_user_whose_groups_do_not_fit_into_the_token_is_rejected() {
    let mut fixture = fixture();
    let overage = |name: &str, value: Value| {
        claims(|claims| {
            claims.as_object_mut().unwrap().remove("groups");
            claims[name] = value;
        })
    };
    let distributed_claim = overage("_claim_names", json!({ "groups": "src1" }));
    for claims in [&distributed_claim, &overage("hasgroups", json!(true))] {
        let refused = fixture.identify(claims).unwrap_err().to_string();
        assert!(refused.contains("more groups than fit into a token"), "{refused}");
    }
    fixture.settings.groups_claim = None;
    fixture.identify(&distributed_claim).expect("groups are ignored");
}

#[test]
fn invalid_user_and_group_claims_are_rejected() {
    let mut fixture = fixture();
    let assert_rejected = |fixture: &Fixture, change: fn(&mut Value)| {
        let result = fixture.identify(&claims(change));
        assert!(matches!(result, Err(Error::TokenClaims(_))), "{result:?}");
    };
    assert_rejected(&fixture, |claims| claims["sub"] = json!("anna\n"));
    assert_rejected(&fixture, |claims| claims["sub"] = json!("a".repeat(USER_NAME_LEN_MAX + 1)));
    assert_rejected(&fixture, |claims| claims["groups"] = json!([1]));
    assert_rejected(&fixture, |claims| claims["groups"] = json!(null));
    assert_rejected(&fixture, |claims| {
        claims["groups"] = json!(vec!["g"; GROUPS_PER_USER_MAX + 1])
    });
    assert_rejected(&fixture, |claims| claims["groups"] = json!([""]));
    fixture.settings.user_claim = "name".into();
    assert_rejected(&fixture, |_| {});
    assert_rejected(&fixture, |claims| claims["name"] = json!(["anna"]));
    fixture.settings.user_claim = "email".into();
    assert_rejected(&fixture, |_| {});
    assert_rejected(&fixture, |claims| claims["email_verified"] = json!("true"));
    let verified = claims(|claims| claims["email_verified"] = json!(true));
    assert_eq!(fixture.identify(&verified).unwrap().name, "oidc:anna@example.com");
}

#[test]
fn new_keys_are_loaded_from_the_file_and_a_broken_file_changes_nothing() {
    let fixture = fixture();
    let provider = Provider::load(fixture.settings.clone()).unwrap();
    let next = ProviderKey::generate("k2");
    let supported = |key: &ProviderKey| provider.identify(&key.sign(&claims(|_| {})), None, NOW);
    assert_eq!(supported(&next), Err(Error::IdToken(TokenError::UnknownKey)));
    let write = |text: String| std::fs::write(fixture.dir.path().join("keys.json"), text).unwrap();
    write(key_set([&next]).to_string());
    provider.reload();
    assert!(supported(&next).is_ok());
    assert_eq!(
        supported(&fixture.key),
        Err(Error::IdToken(TokenError::UnknownKey)),
        "a removed key is no longer accepted"
    );
    write("{".to_owned());
    provider.reload();
    assert!(supported(&next).is_ok());
}
