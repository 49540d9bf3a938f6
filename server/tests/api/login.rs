//! Tests of logging in with an ID token from the cluster's OIDC provider: who gets a token, with
//! which identity, and for how long.

use std::time::Duration;

use boss_base::{
    clock::{Clock, SystemClock},
    jwt::testing::{ProviderKey, key_set, unsigned},
};
use boss_proto::{
    limits::LOGIN_AGE_MAX,
    v1::{
        CreateTokenResponse, ExchangeTokenRequest, OwnCredential, RevokeRequest, WhoAmIRequest,
        WhoAmIResponse, auth_client::AuthClient, login_client::LoginClient, revoke_request::Target,
        tokens_client::TokensClient,
    },
};
use boss_server_access::auth::oidc::Settings;
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::support::*;

const ISSUER: &str = "https://id.example";
const LIFETIME_MAX: Duration = Duration::from_secs(3_600);

async fn start(servers: u64, key: &ProviderKey) -> Cluster {
    let mut cluster = Cluster::prepare(servers);
    for config in &mut cluster.configs {
        let keys = config.data_dir.with_file_name("provider.json");
        std::fs::write(&keys, key_set([key]).to_string()).unwrap();
        config.oidc = Some(Settings {
            issuer: ISSUER.into(),
            client_id: "boss".into(),
            keys,
            user_claim: "sub".into(),
            groups_claim: Some("groups".into()),
            prefix: "oidc:".into(),
            lifetime_max: LIFETIME_MAX,
            scope: None,
            ca: None,
        });
    }
    cluster.start_all().await
}

fn claims(sub: &str) -> Value {
    let now = SystemClock.unix_seconds();
    json!({
        "iss": ISSUER, "aud": "boss", "sub": sub, "iat": now, "exp": now + 300, "nonce": "n-1",
        "groups": ["builders", "system:admins", "boss:admins"],
    })
}

fn claims_with(name: &str, value: Value) -> Value {
    let mut claims = claims("anna");
    claims[name] = value;
    claims
}

fn request(id_token: String) -> ExchangeTokenRequest {
    ExchangeTokenRequest { id_token, nonce: "n-1".into(), lifetime_seconds: 0 }
}

async fn exchange(
    cluster: &Cluster,
    index: usize,
    request: ExchangeTokenRequest,
) -> Result<CreateTokenResponse, Status> {
    LoginClient::new(cluster.channel(index, None))
        .exchange(request)
        .await
        .map(tonic::Response::into_inner)
}

/// Logs in, waiting for the first signing key, which is published a few seconds before it is used.
async fn log_in(cluster: &Cluster, id_token: &str) -> CreateTokenResponse {
    let response = std::cell::RefCell::new(CreateTokenResponse::default());
    eventually("an active signing key", || async {
        match exchange(cluster, 0, request(id_token.to_owned())).await {
            Ok(issued) => {
                *response.borrow_mut() = issued;
                true
            }
            Err(status) => {
                assert_eq!(status.code(), Code::Unavailable, "{status:?}");
                false
            }
        }
    })
    .await;
    response.into_inner()
}

async fn who_am_i(cluster: &Cluster, index: usize, token: &str) -> Result<WhoAmIResponse, Status> {
    let bearer = Bearer::new(Some(token.to_owned()));
    let mut auth = AuthClient::with_interceptor(cluster.channel(index, None), bearer);
    auth.who_am_i(WhoAmIRequest {}).await.map(tonic::Response::into_inner)
}

/// Revokes a credential and returns the revocation's expiry, in seconds since the epoch.
async fn revoke(cluster: &Cluster, caller_token: &str, target: Target) -> i64 {
    let bearer = Bearer::new(Some(caller_token.to_owned()));
    let mut tokens = TokensClient::with_interceptor(cluster.channel(0, None), bearer);
    let response =
        tokens.revoke(RevokeRequest { target: Some(target), ..Default::default() }).await.unwrap();
    response.into_inner().revocation.unwrap().spec.unwrap().expires_at.unwrap().seconds
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oidc_user_has_its_bound_permissions_on_every_server_until_logout() {
    let key = ProviderKey::generate("k1");
    let cluster = start(3, &key).await;
    let id_token = key.sign(&claims("anna"));
    let issued = log_in(&cluster, &id_token).await;
    for index in 0..3 {
        eventually("the key at every server", || async {
            who_am_i(&cluster, index, &issued.token).await.is_ok()
        })
        .await;
    }
    let identity = who_am_i(&cluster, 0, &issued.token).await.unwrap();
    assert_eq!(
        (&*identity.username, &*identity.uid, &*identity.method),
        ("oidc:anna", "user:oidc:anna", "token")
    );
    let groups =
        ["oidc:builders", "oidc:system:admins", "oidc:boss:admins", "system:authenticated"];
    assert_eq!(
        identity.groups, groups,
        "the provider's groups are prefixed and cannot pose as system groups"
    );
    let config_map = || object("kind: ConfigMap\nmetadata: {name: thing}");
    let mut anna = cluster.registry(0, Some(issued.token.clone()));
    assert_eq!(create(&mut anna, config_map()).await.unwrap_err().code(), Code::PermissionDenied);
    let binding = "kind: RoleBinding\nmetadata: {name: builders}\nroleRef: {kind: ClusterRole, name: edit}\n\
                   subjects: [{kind: Group, name: \"oidc:builders\"}]";
    create(&mut cluster.admin(0), object(binding)).await.unwrap();
    create(&mut anna, config_map()).await.unwrap();

    revoke(&cluster, &issued.token, Target::Own(OwnCredential {})).await;
    for index in 0..3 {
        eventually("the revocation on every server", || async {
            who_am_i(&cluster, index, &issued.token).await.is_err()
        })
        .await;
        check_reason(who_am_i(&cluster, index, &issued.token).await, "CREDENTIALS_REVOKED");
    }
    // The ID token cannot be exchanged again either.
    check_reason(exchange(&cluster, 1, request(id_token)).await, "CREDENTIALS_REVOKED");
    let second_login = log_in(&cluster, &key.sign(&claims_with("auth_time", json!(1)))).await;
    assert_eq!(who_am_i(&cluster, 0, &second_login.token).await.unwrap().username, "oidc:anna");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_one_login_revokes_every_token_from_the_same_id_token() {
    let key = ProviderKey::generate("k1");
    let cluster = start(1, &key).await;
    let claims = claims("anna");
    let id_token = key.sign(&claims);
    let long = log_in(&cluster, &id_token).await;
    let short = ExchangeTokenRequest { lifetime_seconds: 60, ..request(id_token.clone()) };
    let short = exchange(&cluster, 0, short).await.unwrap();
    let revocation_expiry = revoke(&cluster, &short.token, Target::Own(OwnCredential {})).await;
    check_reason(who_am_i(&cluster, 0, &long.token).await, "CREDENTIALS_REVOKED");
    check_reason(exchange(&cluster, 0, request(id_token)).await, "CREDENTIALS_REVOKED");
    // The ID token could be exchanged at the last moment, for the maximum lifetime.
    let longest = i64::try_from((LOGIN_AGE_MAX + LIFETIME_MAX).as_secs()).unwrap();
    let last_expiry = claims["iat"].as_i64().unwrap() + longest;
    assert!(
        revocation_expiry >= last_expiry,
        "the revocation expires at {revocation_expiry}, but a token could be valid until {last_expiry}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_id_tokens_are_rejected() {
    let key = ProviderKey::generate("k1");
    let other = ProviderKey::generate("k1");
    let cluster = start(1, &key).await;
    let now = SystemClock.unix_seconds();
    let mut without_subject = claims("anna");
    without_subject.as_object_mut().unwrap().remove("sub");
    let cluster_token = cluster.token("admin", &["system:admins"]);
    for (description, id_token) in [
        ("from another issuer", key.sign(&claims_with("iss", json!("https://other.example")))),
        ("for another audience", key.sign(&claims_with("aud", json!("other")))),
        ("requested by another client", key.sign(&claims_with("azp", json!("other")))),
        ("from another login", key.sign(&claims_with("nonce", json!("n-2")))),
        ("expired", key.sign(&claims_with("exp", json!(now - 60)))),
        ("from an old login", key.sign(&claims_with("iat", json!(now - 3_600)))),
        ("from the future", key.sign(&claims_with("iat", json!(now + 600)))),
        ("without a subject", key.sign(&without_subject)),
        (
            "with groups of another type",
            key.sign(&claims_with("groups", json!({ "system:admins": true }))),
        ),
        ("unsigned", unsigned("k1", &claims("anna"))),
        ("signed with the public key as a secret", key.sign_with_public_key(&claims("anna"))),
        ("signed by another key of that name", other.sign(&claims("anna"))),
        ("signed by an unknown key", ProviderKey::generate("k2").sign(&claims("anna"))),
        ("a token of the cluster", cluster_token),
        ("nothing", String::new()),
    ] {
        let result = exchange(&cluster, 0, request(id_token)).await;
        assert_eq!(result.unwrap_err().code(), Code::Unauthenticated, "{description}");
    }
    let long =
        ExchangeTokenRequest { lifetime_seconds: 3_601, ..request(key.sign(&claims("anna"))) };
    assert_eq!(exchange(&cluster, 0, long).await.unwrap_err().code(), Code::InvalidArgument);
    let huge = exchange(&cluster, 0, request("a".repeat(64 << 10))).await;
    assert_eq!(
        huge.unwrap_err().code(),
        Code::InvalidArgument,
        "an oversized ID token is rejected"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoking_a_user_invalidates_its_earlier_id_tokens() {
    let key = ProviderKey::generate("k1");
    let cluster = start(1, &key).await;
    let admin = cluster.token("admin", &["system:admins"]);
    let before = key.sign(&claims("anna"));
    let issued = log_in(&cluster, &key.sign(&claims_with("auth_time", json!(1)))).await;
    // Token timestamps have a resolution of one second.
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    revoke(&cluster, &admin, Target::User("oidc:anna".into())).await;
    check_reason(who_am_i(&cluster, 0, &issued.token).await, "CREDENTIALS_REVOKED");
    check_reason(exchange(&cluster, 0, request(before)).await, "CREDENTIALS_REVOKED");
    let later = std::cell::RefCell::new(String::new());
    eventually("a login after the revocation", || async {
        let result = exchange(&cluster, 0, request(key.sign(&claims("anna")))).await;
        result.map(|issued| *later.borrow_mut() = issued.token).is_ok()
    })
    .await;
    assert_eq!(who_am_i(&cluster, 0, &later.into_inner()).await.unwrap().username, "oidc:anna");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_without_an_oidc_provider_rejects_logins() {
    let cluster = Cluster::start(1).await;
    let result =
        exchange(&cluster, 0, request(ProviderKey::generate("k1").sign(&claims("anna")))).await;
    assert_eq!(result.unwrap_err().code(), Code::FailedPrecondition);
}
