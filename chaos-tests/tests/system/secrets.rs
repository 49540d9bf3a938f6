//! Tests Secrets: the sandbox gets the value, only its node can read the Secret, no file holds the
//! plaintext, and a token Secret gets its token.

use std::{fs, path::Path, time::Duration};

use boss_base::{journal::hash, pki::IssuedCert};
use boss_chaos_tests::{
    api::{Api, Credential},
    cluster::{Cluster, Spec, expect_rejection},
    manifests::{metadata, shell_pod},
    wait,
};
use boss_proto::v1;

const CANARY: &str = "canary-5d20e1-for-one-sandbox";
/// A control value that proves that the file search works.
const PLAIN: &str = "plain-5d20e1-for-everybody";

fn pod_using_secret(name: &str, secret: &str, script: &str) -> v1::Pod {
    let mut pod = shell_pod(name, script);
    let reference =
        v1::KeyReference { name: secret.to_owned(), key: "token".to_owned(), optional: false };
    let value_from = Some(v1::EnvVarSource {
        secret_key_ref: Some(reference),
        config_map_key_ref: None,
        ..Default::default()
    });
    let container = &mut pod.spec.get_or_insert_default().containers[0];
    container.env =
        vec![v1::EnvVar { name: "TOKEN".to_owned(), value_from, ..v1::EnvVar::default() }];
    pod
}

fn secret(name: &str) -> v1::Secret {
    let string_data = [("token".to_owned(), CANARY.to_owned())].into();
    v1::Secret { metadata: Some(metadata(name)), string_data, ..v1::Secret::default() }
}

/// Returns a client that authenticates with a node's certificate.
fn node_client(cluster: &Cluster, index: usize) -> Api {
    let tls = cluster.layout().directory().join("nodes").join(cluster.node_name(index)).join("tls");
    let read = |extension: &str| {
        let files = fs::read_dir(&tls)
            .expect("the directory is readable")
            .filter_map(|entry| Some(entry.ok()?.path()));
        let matching =
            files.filter(|path| path.extension().is_some_and(|found| found == extension));
        let matching = matching
            .filter(|path| path.file_stem().is_some_and(|stem| stem != "ca"))
            .min()
            .expect("the node has a certificate and a key");
        fs::read_to_string(matching).expect("the file is readable")
    };
    cluster
        .api(1, Credential::Certificate(IssuedCert { cert_pem: read("crt"), key_pem: read("key") }))
}

/// Returns every file below the directory that contains the text.
pub(crate) fn files_with(dir: &Path, needle: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok) {
        let path = entry.path();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            found.extend(files_with(&path, needle));
        } else if entry.file_type().is_ok_and(|kind| kind.is_file()) {
            let bytes = fs::read(&path).unwrap_or_default();
            let mut windows = without_trailing_zeros(&bytes).windows(needle.len());
            let contains = windows.any(|window| window == needle.as_bytes());
            found.extend(contains.then(|| path.display().to_string()));
        }
    }
    found
}

/// Trims trailing zero-filled blocks. Each server preallocates 80 MiB of file space, which takes
/// seconds to search in a debug build.
fn without_trailing_zeros(mut bytes: &[u8]) -> &[u8] {
    while let Some(rest) = bytes.strip_suffix(&[0_u8; 4096][..]) {
        bytes = rest;
    }
    bytes
}

async fn may_get(agent: &Api, name: &str) -> bool {
    match agent.get::<v1::Secret>("default", name).await {
        Ok(secret) => {
            assert_eq!(secret.data.get("token").map(|value| &value[..]), Some(CANARY.as_bytes()));
            true
        }
        Err(status) => {
            assert_eq!(status.code(), tonic::Code::PermissionDenied, "{status:?}");
            false
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_sandbox_and_its_node_get_a_secret() {
    let cluster = Cluster::start(Spec { servers: 3, nodes: 2, ..Spec::default() }).await;
    let admin = cluster.admin();
    cluster
        .wait("every server has the sealing key", async || admin.create(secret("other")).await)
        .await;

    // The pod waits for the missing secret, and its status names it.
    let script = format!("echo {PLAIN}; printf %s \"$TOKEN\" | sha256sum; exec sleep 600");
    admin.create(pod_using_secret("taker", "s", &script)).await.expect("the create succeeds");
    let waiting = cluster
        .wait_for_pod("taker", "waiting for its secret", |pod| {
            let status = pod.status.clone().unwrap_or_default();
            wait::holds(status.reason == "ConfigMissing", format!("{status:?}"))
                .map(|()| pod.clone())
        })
        .await;
    let status = waiting.status.clone().unwrap_or_default();
    assert_eq!(
        (&*status.phase, &*status.message),
        ("Pending", "Secret s does not exist: create it, and the pod starts automatically")
    );
    admin.create(secret("s")).await.expect("the key is in use");
    let running = cluster.wait_for_phase("taker", "Running").await;
    let expected = hash(CANARY.as_bytes());
    cluster
        .wait("the sandbox has printed the hash of the value", async || {
            let lines =
                admin.log_lines("default", "taker").await.map_err(|status| status.to_string())?;
            wait::holds(lines.iter().any(|line| line.starts_with(&expected)), format!("{lines:?}"))
        })
        .await;

    // The pod's node can get this one secret but cannot list secrets. The other node can read none.
    let bound_to = running.spec.map(|spec| spec.node_name).unwrap_or_default();
    let index = if cluster.node_name(0) == bound_to { 0 } else { 1 };
    let pod_node = node_client(&cluster, index);
    let other_node = node_client(&cluster, 1 - index);
    assert!(may_get(&pod_node, "s").await, "a pod on this node references the secret");
    assert!(!may_get(&pod_node, "other").await, "no pod on this node references the secret");
    assert!(!may_get(&other_node, "s").await && !may_get(&other_node, "other").await);
    expect_rejection(pod_node.list::<v1::Secret>("default").await, "listing secrets as an agent");
    expect_rejection(
        pod_node.watch::<v1::Secret>("default", None).await.map(drop),
        "watching secrets as an agent",
    );

    // A user who cannot read a secret cannot reference it in a pod.
    let (role, binding) =
        boss_chaos_tests::manifests::role_for("ann", &["create", "get"], &["pods", "pods/log"]);
    admin.create(role).await.expect("the create succeeds");
    admin.create(binding).await.expect("the create succeeds");
    let refused = expect_rejection(
        cluster.user("ann").create(pod_using_secret("hers", "s", "env")).await,
        "a pod with a secret",
    );
    assert!(
        refused.code() == tonic::Code::PermissionDenied && refused.message().contains("secrets"),
        "{refused:?}"
    );

    // No file of a server, agent or sandbox contains the plaintext.
    assert_ne!(
        files_with(cluster.dir(), PLAIN),
        Vec::<String>::new(),
        "the search finds the control value"
    );
    assert_eq!(files_with(cluster.dir(), CANARY), Vec::<String>::new());

    admin.delete::<v1::Pod>("default", "taker").await.expect("the delete succeeds");
    cluster.wait_until_deleted::<v1::Pod>("default", "taker").await;
    assert!(!may_get(&pod_node, "s").await, "no pod on this node references the secret any more");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_secret_of_a_new_cluster_is_filled_once_the_signing_key_is_active() {
    let cluster = Cluster::start(Spec { servers: 1, ..Spec::default() }).await;
    let admin = cluster.admin();
    let account = v1::ServiceAccount { metadata: Some(metadata("ci")), ..Default::default() };
    admin.create(account).await.unwrap();
    let annotations = [("kubernetes.io/service-account.name".to_owned(), "ci".to_owned())].into();
    let secret = v1::Secret {
        metadata: Some(v1::ObjectMeta { annotations, ..metadata("ci") }),
        r#type: "kubernetes.io/service-account-token".to_owned(),
        ..v1::Secret::default()
    };
    cluster.wait("the Secret is created", async || admin.create(secret.clone()).await).await;
    // The timeout is shorter than the controller's resync interval.
    let filled = wait::until("the Secret has a token", Duration::from_secs(40), async || {
        let stored = admin.get::<v1::Secret>("default", "ci").await;
        let stored = stored.map_err(|status| status.to_string())?;
        wait::holds(stored.data.contains_key("token"), "it has none")
    });
    wait::or_fail(filled.await);
}
