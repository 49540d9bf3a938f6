//! Tests what the name of a built image means to pods, and what a tenant may do.

use std::{fs::Permissions, os::unix::fs::PermissionsExt};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    wait,
};
use boss_client::{Subresource, WriteOptions};
use boss_proto::v1;

use super::{BLOCKED, RANDOM, build, file_of, finish, start, step_pods, succeed};
use crate::{containers, snapshots::apply};

async fn image_of(cluster: &Cluster, namespace: &str, name: &str) -> String {
    let pod = cluster.admin().get::<v1::Pod>(namespace, name).await.unwrap();
    pod.spec.unwrap().containers.remove(0).image
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tag_applies_to_new_pods_of_its_namespace_without_node_access() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let first = build(&cluster, "-t localhost/shell", &[RANDOM]).await.snapshot_name;
    let spec =
        "containers: [{image: localhost/shell, imagePullPolicy: Never, command: [sleep, '600']}]";
    let plain = format!("kind: Pod\nmetadata: {{name: plain}}\nspec: {{{spec}}}");
    let host = format!("kind: Pod\nmetadata: {{name: host}}\nspec: {{hostNetwork: true, {spec}}}");
    let foreign = plain.replace("plain", "plain, namespace: other");
    let pool = format!(
        "kind: SandboxPool\nmetadata: {{name: warm}}\nspec: {{template: {{spec: {{{spec}}}}}}}"
    );
    apply(&bossctl, &["kind: Namespace\nmetadata: {name: other}", &plain, &host, &foreign, &pool])
        .await;
    assert_eq!(image_of(&cluster, "other", "plain").await, "localhost/shell");
    assert_eq!(image_of(&cluster, "default", "host").await, "localhost/shell");
    let on_host =
        bossctl.run_with_input(&["build", "--network", "host", "-"], "FROM localhost/shell").await;
    assert!(on_host.code != 0 && on_host.stderr.contains(&first), "{on_host:?}");

    let second = build(&cluster, "-t localhost/shell", &[RANDOM]).await.snapshot_name;
    assert_eq!(file_of(&cluster, "localhost/shell").await.lines().count(), 2);
    apply(&bossctl, &[&plain]).await;
    assert!(image_of(&cluster, "default", "plain").await.ends_with(&first));
    let is_replaced = async || {
        let pods = succeed(&cluster, "get pods -l boss.dev/pool -o yaml").await;
        wait::holds(pods.contains(&second), pods)
    };
    cluster.wait("the pool has the new image", is_replaced).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_editor_builds_with_secrets_and_has_a_cache_of_its_own() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let binding = "kind: RoleBinding\nmetadata: {name: eve, namespace: other}\n\
                   roleRef: {kind: ClusterRole, name: edit}\nsubjects: [{kind: User, name: eve}]";
    apply(&bossctl, &["kind: Namespace\nmetadata: {name: other}", binding]).await;
    build(&cluster, "", &[RANDOM]).await;
    let token = cluster.dir().join("eve.token");
    std::fs::write(&token, cluster.token("eve", &[])).unwrap();
    std::fs::set_permissions(&token, Permissions::from_mode(0o600)).unwrap();
    bossctl.succeed(&["login", "--token-file", token.to_str().unwrap()]).await;
    let as_eve = async |line: &str, input: &str| {
        bossctl.run_with_input(&line.split(' ').collect::<Vec<_>>(), input).await
    };
    let secret = cluster.dir().join("secret");
    std::fs::write(&secret, "hunter2").unwrap();
    let command = format!("build --network none -t app --secret id=key,src={} -", secret.display());
    let dockerfile = format!(
        "FROM localhost/shell\n{RANDOM}\nRUN --mount=type=secret,id=key busybox wc -c /run/secrets/key"
    );
    let built = as_eve(&format!("-n other {command}"), &dockerfile).await;
    assert!(built.code == 0 && built.stderr.contains("7 /run/secrets/key"), "{built:?}");
    assert!(!built.stderr.contains("CACHED"), "{built:?}");
    assert_eq!(cluster.client(1).api::<v1::Secret>("other").list().await.unwrap().items, []);
    let denied = as_eve(&command, &dockerfile).await;
    assert!(denied.code != 0 && denied.stderr.contains("eve"), "{denied:?}");

    for (manifest, message) in [
        ("kind: BuildCacheEntry\nmetadata: {name: step.a}", "servers only"),
        (
            "kind: Pod\nmetadata: {name: p, annotations: {boss.dev/build-step: x}}\nspec: {containers: [{image: app}]}",
            "build controller only",
        ),
        (
            "kind: Build\nmetadata: {name: b}\nspec: {template: {spec: {hostNetwork: true}}}",
            "access to its node",
        ),
        (
            "kind: Build\nmetadata: {name: b}\nspec: {template: {spec: {volumes: [{name: secrets, secret: {secretName: s}}]}}}",
            "the pod references",
        ),
        ("kind: Build\nmetadata: {name: b}\nspec: {tags: [App]}", "spec.tags[0]"),
    ] {
        let output =
            as_eve("-n other apply -f -", &format!("apiVersion: boss.dev/v1\n{manifest}")).await;
        assert!(output.code != 0 && output.stderr.contains(message), "{manifest}: {output:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_policy_can_keep_a_build_from_moving_a_tag() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let first = build(&cluster, "-t app", &["ENV VERSION=1"]).await.snapshot_name;
    let policy = "kind: AdmissionPolicy\nmetadata: {name: frozen}\n\
                  spec: {match: {kinds: [ImageTag]}, validations: [{expression: 'false', message: tags are frozen}]}";
    apply(&Bossctl::of(&cluster), &[policy]).await;
    let name = start(&cluster, "-t app", &["ENV VERSION=2"]).await;
    let status = finish(&cluster, &name, "Failed").await;
    assert!(status.message.contains("tags are frozen"), "{status:?}");
    assert!(succeed(&cluster, "get imagetags -o yaml").await.contains(&first));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_step_shares_neither_its_result_with_other_users_nor_its_pod() {
    let cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    for (user, phase) in [(1_000, "Succeeded"), (2_000, "Failed")] {
        let manifest = format!(
            r#"kind: Build
metadata: {{name: as-{user}}}
spec:
  dockerfile: "FROM localhost/shell\nRUN test $(busybox id -u) = 1000"
  template: {{spec: {{network: {{mode: none}}, securityContext: {{runAsUser: {user}}}}}}}"#
        );
        apply(&Bossctl::of(&cluster), &[&manifest]).await;
        finish(&cluster, &format!("as-{user}"), phase).await;
    }
    step_pods(&cluster, 0).await;
    start(&cluster, "", &[BLOCKED]).await;
    let client = cluster.client(1);
    let key = client.api::<v1::Pod>("default").key(&step_pods(&cluster, 1).await[0]);
    let patch = v1::KubernetesPatch {
        r#type: v1::kubernetes_patch::Type::Merge.into(),
        api_version: "v1".to_owned(),
        body: r#"{"spec": {"ephemeralContainers": [{"name": "debug", "image": "shell"}]}}"#.into(),
        ..Default::default()
    };
    let options = WriteOptions::default();
    let result =
        client.patch_kubernetes(&key, patch, Subresource::EphemeralContainers, &options).await;
    assert!(format!("{result:?}").contains("cannot have ephemeral"), "{result:?}");
}
