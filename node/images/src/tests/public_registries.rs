//! Pulls from registries that behave like the large public ones: rate limits, anonymous tokens, redirects.

use futures_util::future::join_all;
use serde_json::json;

use super::{
    layers,
    pulling::{NO_LOGINS, Node, login},
    registry_server::{Behaviour, Login, RegistryServer},
};
use crate::{platform::Platform, *};

async fn serve(behaviour: Behaviour) -> (RegistryServer, Node, String) {
    let server = RegistryServer::start(behaviour).await;
    server.push("1", &layers());
    let node = Node::new(server.registries());
    let name = format!("{}/app:1", server.name);
    (server, node, name)
}

fn with_login(login: Login) -> Behaviour {
    Behaviour { login, ..Behaviour::default() }
}

#[tokio::test]
async fn replicas_fetch_the_index_and_the_manifest_once() {
    let (server, node, name) = serve(Behaviour::default()).await;
    let Platform { os, architecture, .. } = Platform::host();
    let platform = json!({"os": os, "architecture": architecture});
    let entry = json!({"digest": server.push("1", &layers()), "size": 0, "platform": platform});
    server.push_manifest("1", json!({"manifests": [entry]}).to_string().into());
    let guards = join_all((0..20).map(|_| node.ensure(&name, PullPolicy::Always, NO_LOGINS))).await;
    assert!(guards.iter().all(Result::is_ok), "{guards:?}");
    assert_eq!(server.counted_pulls(), 2);
}

#[tokio::test]
async fn retries_of_a_failing_pull_fetch_no_manifest_again_until_the_tag_moves() {
    let (server, node, name) = serve(Behaviour::default()).await;
    server.replace_layers(&"no layer".into());
    for broken in [None, Some(json!({"manifests": []})), Some(json!("no manifest"))] {
        if let Some(manifest) = broken {
            server.push_manifest("1", manifest.to_string().into());
        }
        for _ in 0..2 {
            node.pull(&name).await.unwrap_err();
        }
        assert_eq!(server.counted_pulls(), 1);
    }
    let repaired = server.push("1", &layers()[..1]);
    assert_eq!(node.pull(&name).await.unwrap().digest, repaired);
}

#[tokio::test]
async fn an_unauthenticated_pull_cannot_join_a_concurrent_authenticated_pull() {
    let (server, node, name) = serve(with_login(Login::Token)).await;
    let pinned = format!("{}/app@{}", server.name, server.push("1", &layers()));
    let secret = login(&server.name, "secret");
    let (with_credentials, by_tag, by_digest) = tokio::join!(
        node.ensure(&name, PullPolicy::IfNotPresent, &secret),
        node.pull(&name),
        node.pull(&pinned)
    );
    assert!(with_credentials.is_ok() && by_tag.is_err() && by_digest.is_err());
    // An unauthenticated pod cannot use the cached manifest and layers on the node either.
    assert!(node.pull(&pinned).await.is_err());
}

#[tokio::test]
async fn a_public_image_that_was_pulled_with_credentials_is_available_to_all_pods() {
    let (server, node, name) = serve(with_login(Login::AnonymousToken)).await;
    node.ensure(&name, PullPolicy::Always, &login(&server.name, "secret")).await.unwrap();
    assert_eq!(server.counted_pulls(), 1);
    node.ensure(&name, PullPolicy::Never, NO_LOGINS).await.unwrap();
}

#[tokio::test]
async fn a_registry_without_head_can_be_used() {
    let (server, node, name) =
        serve(Behaviour { rejects_head: true, ..Behaviour::default() }).await;
    for _ in 0..2 {
        node.ensure(&name, PullPolicy::Always, NO_LOGINS).await.unwrap();
        assert_eq!(server.counted_pulls(), 1);
    }
}

#[tokio::test]
async fn the_reason_for_a_denial_is_reported() {
    let forbidden_reason = Some("the subscription has expired");
    let (server, node, name) = serve(Behaviour { forbidden_reason, ..Behaviour::default() }).await;
    for logins in [NO_LOGINS.to_owned(), login(&server.name, "secret")] {
        let error = node.ensure(&name, PullPolicy::Always, &logins).await.unwrap_err();
        assert!(error.to_string().contains("the subscription has expired"), "{error}");
    }
}

#[tokio::test]
async fn the_target_of_a_redirect_gets_its_own_token_and_never_the_credentials() {
    for (source_login, target_login, is_pulled) in [
        (Login::NotRequired, Login::AnonymousToken, true),
        (Login::Basic, Login::AnonymousToken, true),
        (Login::Token, Login::AnonymousToken, true),
        (Login::NotRequired, Login::Token, false),
        (Login::Basic, Login::Basic, false),
    ] {
        let (target, ..) = serve(with_login(target_login)).await;
        let redirect_host = Some(target.name.clone());
        let (server, node, name) =
            serve(Behaviour { redirect_host, ..with_login(source_login) }).await;
        let pulled = node.ensure(&name, PullPolicy::Always, &login(&server.name, "secret")).await;
        assert_eq!(pulled.is_ok(), is_pulled, "{source_login:?} {target_login:?}: {pulled:?}");
        let requests = target.take_requests();
        let mut must_be_anonymous =
            requests.iter().filter(|request| !is_pulled || request.line == "GET /token");
        assert!(must_be_anonymous.all(|request| !request.has_login), "{requests:?}");
        if let Err(error) = pulled {
            assert!(error.to_string().contains(&target.name), "{error}");
        }
        let is_public = is_pulled && source_login == Login::NotRequired;
        assert_eq!(node.ensure(&name, PullPolicy::Never, NO_LOGINS).await.is_ok(), is_public);
    }
}

#[tokio::test]
async fn a_pull_secret_may_have_a_wildcard_and_wrapped_base64() {
    let (server, node, name) = serve(with_login(Login::Basic)).await;
    let key = server.name.replacen("127", "*", 1);
    let secret = json!({"auths": {key: {"auth": "Ym9zczpz\nZWNyZXQ="}}}).to_string();
    node.ensure(&name, PullPolicy::Always, &secret).await.unwrap();
}
