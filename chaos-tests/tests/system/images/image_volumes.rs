//! Tests image volumes, with a real registry.

use std::fs;

use boss_chaos_tests::{
    manifests,
    registry::{LOGIN, RegistryAuth},
    requirements, vms,
};

use super::{
    fixture::{Fixture, pod_with_volume},
    secret, wait_for_waiting_reason,
};

const INSPECT: &str = "/tools/bin/tool; ls /tools /part/tool; (true >/tools/new) || echo read-only";
const EXPECTED: &str = "first\n/part/tool\n\n/tools:\nbin\nread-only\n";

#[tokio::test(flavor = "multi_thread")]
async fn an_image_volume_needs_its_pull_secret_and_keeps_its_image_for_the_life_of_the_pod() {
    let mut test = Fixture::start(1, RegistryAuth::Password, "").await;
    let example = manifests::examples().join("../migrate/fast-sandbox-infra.yaml");
    test.apply(&fs::read_to_string(example).expect("the example exists")).await;
    let image = test.push("tools:1", "first").await;
    for (image, policy, field) in [("", "Never", "reference"), (&*image, "Often", "pullPolicy")] {
        let field = format!("spec.volumes[0].image.{field}");
        test.refuse("apply -f -", &pod_with_volume("bad", image, policy, ""), &field).await;
    }
    test.apply(&secret(&test.registry.name(), LOGIN.1)).await;
    let with_secret = "imagePullSecrets: [{name: registry}]";
    test.apply(&pod_with_volume("member", &image, "Always", with_secret)).await;
    assert_eq!(test.sh("member", INSPECT).await, EXPECTED);
    test.apply(&pod_with_volume("stranger", &image, "IfNotPresent", "")).await;
    wait_for_waiting_reason(&test.cluster, "stranger", "ImagePullBackOff", "requires credentials")
        .await;
    test.succeed("wait --for=condition=Ready --timeout=1m pod/with-infra").await;

    test.push("tools:1", "second").await;
    test.succeed("stop -t 0 member").await;
    test.cluster.kill_node(0);
    test.cluster.start_node(0);
    test.wait_for_image("node-1", "/tools", true).await;
    test.succeed("image prune --all").await;
    test.wait_for_image("node-1", "/tools", true).await;
    test.succeed("start member").await;
    assert_eq!(test.sh("member", INSPECT).await, EXPECTED);
    test.succeed("delete pod member stranger").await;
    test.succeed(&format!("image rm {image}")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mounted_image_volume_keeps_its_layers_when_the_image_index_is_lost() {
    let mut test = Fixture::start(1, RegistryAuth::Anonymous, "").await;
    let image = test.push("tools:1", "first").await;
    test.apply(&pod_with_volume("member", &image, "IfNotPresent", "")).await;
    assert_eq!(test.sh("member", INSPECT).await, EXPECTED);
    test.cluster.kill_node(0);
    let index = test.cluster.node_state_dir(0).join("images/index.json");
    fs::write(index, "{").expect("the index is writable");
    test.cluster.start_node(0);
    test.wait_for_image("node-1", "/tools", false).await;
    // A removal also collects all layers that belong to no image.
    let other = test.push("other:1", "second").await;
    test.succeed(&format!("image pull {other}")).await;
    test.succeed(&format!("image rm {other}")).await;
    assert_eq!(test.sh("member", INSPECT).await, EXPECTED);
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_built_image_is_mounted_on_every_node_in_forks_and_only_in_its_namespace() {
        let test = Fixture::start(3, RegistryAuth::Anonymous, "").await;
        let context = "mkdir context; cd context; echo built >file
                       printf 'FROM scratch\\nCOPY file /bin/file\\n' >Dockerfile";
        vms::run_script(test.bossctl.home(), context, &[]).await;
        test.succeed("build -t localhost/built:1 context").await;
        for node in ["node-1", "node-2", "node-3"] {
            let selector = format!("nodeSelector: {{kubernetes.io/hostname: {node}}}");
            let manifest = pod_with_volume(node, "localhost/built:1", "Never", &selector);
            test.apply(&manifest).await;
            assert_eq!(test.sh(node, "cat /part/file").await, "built\n");
            test.apply(&manifest).await;
        }
        let fork = test.succeed("fork node-1").await;
        assert_eq!(test.sh(fork.trim(), "cat /part/file").await, "built\n");

        let typo = pod_with_volume("typo", "localhost/built:1", "Never", "restartPolicy: Never");
        test.apply(&typo.replace("subPath: bin", "subPath: bim")).await;
        let status = test.cluster.wait_for_phase("typo", "Failed").await.status;
        assert!(format!("{status:?}").contains("correct the subPath"), "{status:?}");

        test.succeed("create namespace other").await;
        test.apply(&pod_with_volume("far, namespace: other", "localhost/built:1", "Never", ""))
            .await;
        let stored = test.succeed("get pod far -n other -o yaml").await;
        assert!(!stored.contains("snapshot.boss.dev"), "{stored}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn microvms_gvisor_and_user_namespaces_mount_image_volumes() {
        if !vms::can_run() {
            return;
        }
        let config = "[providers.microvm]\naccelerator = 'emulation'\n[providers.runsc]\n\
                      [providers.concurrent_starts_max]\nmicrovm = 1\n";
        let test = Fixture::start(1, RegistryAuth::Anonymous, config).await;
        let image = test.push("tools:1", "first").await;
        for (provider, field) in [
            ("container", "hostUsers: false"),
            ("runsc", "runtimeClassName: gvisor"),
            ("microvm", "sandboxClass: microvm"),
        ] {
            vms::wait_for_provider(&test.cluster, provider, |report| report.healthy).await;
            test.apply(&pod_with_volume(provider, &image, "IfNotPresent", field)).await;
            assert_eq!(test.sh(provider, INSPECT).await, EXPECTED, "{provider}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_that_is_populated_from_an_image_gets_its_acls_and_no_whiteout() {
    if !requirements::is_root() {
        return;
    }
    let test = Fixture::start(1, RegistryAuth::Anonymous, "").await;
    // The ACL lets user 1000 read.
    let script = r#"mkdir -m 755 bin data; cp /bin/busybox bin/sh; echo text >data/file; touch data/.wh.absent
        python3 -c "import os, struct; os.setxattr('data/file', 'system.posix_acl_access',
            struct.pack('<I' + 'HHi' * 5, 2, 1, 6, -1, 2, 4, 1000, 4, 0, -1, 16, 4, -1, 32, 0, -1))"
        tar --xattrs --xattrs-include='*' -cf layer.tar bin data"#;
    vms::run_script(test.registry.dir(), script, &[]).await;
    let source = format!("tarball:{}/layer.tar", test.registry.dir().display());
    let pod = serde_json::json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": "reader", "annotations": { "boss.dev/populate-volumes": "true" } },
        "spec": {
            "network": { "mode": "none" }, "volumes": [{ "name": "data", "emptyDir": {} }],
            "securityContext": { "runAsUser": 1000, "runAsGroup": 1000 },
            "containers": [{
                "name": "main", "image": test.registry.push(&source, "acl:1").await.unwrap(),
                "command": ["sh", "-c", "sleep 600"],
                "volumeMounts": [{ "name": "data", "mountPath": "/data" }],
            }],
        },
    });
    test.apply(&pod.to_string()).await;
    assert_eq!(test.sh("reader", "cat /data/*").await, "text\n");
}
