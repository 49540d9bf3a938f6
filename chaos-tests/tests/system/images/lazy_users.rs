//! Tests that a pod keeps its lazily loaded image through what happens to nodes, servers and other pods.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

use std::{fs, path::PathBuf};

use boss_chaos_tests::{
    cluster::{Cluster, Spec},
    data_images::{self, DataImage},
    registry::RegistryAuth,
    requirements, wait,
};
use serde_json::Value;

use super::fixture::Fixture;

/// Prepares a private image on `node-1`, and mounts it in the pod `reader` on `node-2`.
async fn start_reader() -> Option<(Fixture, DataImage)> {
    requirements::is_root().then_some(())?;
    let test = Fixture::start(2, RegistryAuth::Password, "").await;
    let data = push_with_login(&test).await;
    test.succeed(&format!("image prepare {} --node node-1", data.name)).await;
    test.mount("reader", "node-2", &data.name).await;
    test.assert_reads("reader", &data, 0).await;
    Some((test, data))
}

async fn push_with_login(test: &Fixture) -> DataImage {
    let secret = data_images::log_in(&test.registry, test.bossctl.home()).unwrap();
    test.apply(&secret.to_string()).await;
    DataImage::push(&test.registry, "data:1").await.unwrap()
}

/// Sums a field of the lines of `df` that have this kind.
async fn stored_bytes(test: &Fixture, kind: &str, field: &str) -> u64 {
    let report: Value = serde_json::from_str(&test.succeed("df -A -o json").await).unwrap();
    let items = report["items"].as_array().unwrap().iter();
    items.filter(|item| item["kind"] == kind).filter_map(|item| item[field].as_u64()).sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_index_that_a_pod_reads_is_not_reclaimed_and_moves_in_a_drain() {
    let Some((mut test, data)) = start_reader().await else { return };
    data_images::remove_layers(&test.registry).await;
    assert_eq!(stored_bytes(&test, "ImageIndexes", "reclaimableBytes").await, 0);
    let images = test.succeed("image ls --node node-2").await;
    assert!(images.lines().any(|row| row.contains("data:1") && row.ends_with("yes")), "{images}");
    let report = test.succeed("drain node-1 --deadline 1m").await;
    let indexes = test.succeed("get imageindexes").await;
    assert!(indexes.contains("node-2"), "{report}{indexes}");
    test.cluster.kill_node(0);
    test.succeed("delete node node-1").await;
    test.assert_reads("reader", &data, 4).await;

    test.succeed("delete pod reader").await;
    let is_reclaimable = async || {
        wait::holds(stored_bytes(&test, "ImageIndexes", "reclaimableBytes").await > 0, "in use")
    };
    test.cluster.wait("the index is a cache again", is_reclaimable).await;
}

mod long {
    use std::time::Duration;

    use boss_chaos_tests::{bucket::Bucket, criu, moves, registry::LOGIN, vms};
    use bossctl_bootstrap::dev::shell_image;

    use super::*;

    /// Reads a file of the image on `node-2`, as a pod would, but without an exec through a server.
    #[expect(clippy::disallowed_methods, reason = "the test acts while the read waits")]
    fn start_read(test: &Fixture, file: usize) -> tokio::task::JoinHandle<String> {
        let mounts = test.cluster.node_state_dir(1).join("images/lazy/image-mounts");
        let layers = fs::read_dir(mounts).unwrap().flatten();
        let mut paths = layers.map(|layer| layer.path().join(format!("fs/{file}/file")));
        let path: PathBuf = paths.find(|path| path.exists()).unwrap();
        tokio::task::spawn_blocking(move || fs::read_to_string(path).unwrap())
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn without_servers_a_restarted_agent_reads_from_its_peer_or_else_waits() {
        let Some((mut test, data)) = start_reader().await else { return };
        data_images::remove_layers(&test.registry).await;
        test.cluster.kill_server(1);
        test.cluster.kill_node(1);
        test.cluster.start_node(1);
        assert!(start_read(&test, 3).await.unwrap() == data.files[3]);

        test.cluster.kill_node(0);
        let read = start_read(&test, 6);
        let is_waiting = async || {
            let log = test.cluster.log_of("node-2");
            wait::holds(log.contains("waits for the servers") || read.is_finished(), "not yet")
        };
        wait::or_fail(
            wait::until("the read is overdue", Duration::from_secs(120), is_waiting).await,
        );
        test.cluster.start_server(1);
        test.cluster.start_node(0);
        assert!(read.await.unwrap() == data.files[6]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_pull_without_a_pod_turns_a_lazily_loaded_private_image_into_a_copy() {
        let Some((mut test, data)) = start_reader().await else { return };
        data_images::remove_layers(&test.registry).await;
        test.succeed("delete pod reader").await;
        test.cluster.upgrade_node(1).await;
        test.wait_for_image("node-2", &data.name, true).await;
        test.succeed(&format!("image pull {} --node node-2", data.name)).await;

        test.succeed("delete imageindexes --all").await;
        let cache = test.cluster.node_state_dir(1).join("images/lazy/objects");
        fs::read_dir(cache)
            .unwrap()
            .for_each(|file| fs::remove_file(file.unwrap().path()).unwrap());
        test.mount("later", "node-2", &data.name).await;
        test.assert_reads("later", &data, 5).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_pull_uses_the_registry_if_the_index_of_a_lazily_loaded_image_is_gone() {
        let Some((test, data)) = start_reader().await else { return };
        test.succeed("delete pod reader").await;
        test.succeed("delete imageindexes --all").await;
        let packs = test.cluster.node_state_dir(0).join("images/packs/blobs");
        let is_empty = async || wait::holds(fs::read_dir(&packs).unwrap().count() == 0, "not yet");
        test.cluster.wait("the blobs are removed", is_empty).await;
        test.succeed(&format!("image pull {} --node node-2", data.name)).await;
        data_images::remove_layers(&test.registry).await;
        test.mount("later", "node-2", &data.name).await;
        test.assert_reads("later", &data, 5).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_waiting_pod_of_another_tenant_does_not_affect_the_fallback_to_the_registry() {
        let Some((mut test, data)) = start_reader().await else { return };
        test.succeed("create namespace another").await;
        let mut pod =
            data_images::reader("waits", "node-2", &data.name, "localhost/shell", &["sh"]);
        pod["metadata"]["namespace"] = "another".into();
        test.apply(&pod.to_string()).await;
        test.wait_for_output("get pod waits -n another -o yaml", "refuses access").await;
        test.cluster.kill_node(0);
        test.assert_reads("reader", &data, 3).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn once_lazy_loading_is_off_a_new_pod_gets_whole_layers_and_an_old_one_keeps_reading() {
        let Some((mut test, data)) = start_reader().await else { return };
        let config = test.cluster.node_state_dir(1).with_file_name("node.toml");
        let text = fs::read_to_string(&config).unwrap();
        fs::write(config, format!("{text}\n[images]\nlazy = false\n")).unwrap();
        test.cluster.upgrade_node(1).await;
        test.mount("later", "node-2", &data.name).await;
        test.assert_reads("later", &data, 1).await;
        let layers = fs::read_dir(test.cluster.node_state_dir(1).join("images/layers")).unwrap();
        assert!(layers.flatten().any(|layer| layer.path().join("fs/7/file").exists()));
        test.cluster.upgrade_node(1).await;
        test.wait_for_image("node-2", &data.name, true).await;
        test.assert_reads("reader", &data, 5).await;
    }

    /// Pushes an image of the shell and of the data image's layer.
    async fn push_task(test: &Fixture, name: &str) -> String {
        let dir = test.registry.dir();
        fs::write(dir.join("shell.tar"), shell_image::build().unwrap()).unwrap();
        let script = "tar -xOf shell.tar layer.tar >root.tar; echo $1 >name; tar -cf name.tar name";
        vms::run_script(dir, &script.replace("$1", name), &[]).await;
        let source = format!("tarball:{0}/root.tar:{0}/layer.tar:{0}/name.tar", dir.display());
        test.registry.push(&source, name).await.unwrap()
    }

    async fn run_on(test: &Fixture, node: &str, name: &str, image: &str) {
        let mut pod = data_images::reader(name, node, "", image, &["sleep", "600"]);
        let spec = &mut pod["spec"];
        spec["volumes"].take();
        spec["containers"][0]["volumeMounts"].take();
        spec["containers"][0]["imagePullPolicy"] = "IfNotPresent".into();
        test.apply(&pod.to_string()).await;
        test.sh(name, "true").await;
    }

    /// Runs the pod `reader` on `node-3` from a snapshot on `node-2`. Its base is indexed on `node-1`, and gone from the registry.
    async fn start_reader_of_snapshot() -> Option<(Fixture, DataImage)> {
        requirements::is_root().then_some(())?;
        let test = Fixture::start(3, RegistryAuth::Password, "").await;
        let (data, image) = (push_with_login(&test).await, push_task(&test, "task:1").await);
        test.succeed(&format!("image prepare {image} --node node-1")).await;
        run_on(&test, "node-2", "source", &image).await;
        test.succeed("snapshot create source saved --replicas 1").await;
        test.succeed("delete pod source").await;
        run_on(&test, "node-3", "reader", "snapshot.boss.dev/saved").await;
        data_images::remove_layers(&test.registry).await;
        Some((test, data))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_drain_moves_the_private_base_of_a_snapshot() {
        let Some((mut test, data)) = start_reader_of_snapshot().await else { return };
        test.succeed("drain node-1 --deadline 1m").await;
        let indexes = test.succeed("get imageindexes").await;
        assert!(indexes.contains("node-2") || indexes.contains("node-3"), "{indexes}");
        test.cluster.kill_node(0);
        test.succeed("delete node node-1").await;
        assert!(test.sh("reader", "cat /3/file").await == data.files[3]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_replica_of_a_snapshot_supplies_its_base_when_the_index_is_lost() {
        let Some((mut test, data)) = start_reader_of_snapshot().await else { return };
        test.cluster.kill_node(0);
        test.succeed("delete node node-1").await;
        assert!(test.sh("reader", "cat /3/file").await == data.files[3]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_drain_does_not_wait_for_an_index_that_the_node_has_lost() {
        let Some((test, data)) = start_reader().await else { return };
        fs::remove_dir_all(test.cluster.node_state_dir(0).join("images/packs/snapshots")).unwrap();
        test.succeed("drain node-1 --deadline 1m").await;
        let indexes = test.succeed("get imageindexes").await;
        assert!(!indexes.contains("node-1"), "{indexes}");
        test.assert_reads("reader", &data, 4).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_drain_waits_for_the_copy_of_an_imported_image() {
        if !requirements::is_root() {
            return;
        }
        let mut test = Fixture::start(2, RegistryAuth::Anonymous, "").await;
        let data = DataImage::push(&test.registry, "data:1").await.unwrap();
        let script = "skopeo copy -q tarball:layer.tar docker-archive:data.tar:localhost/data:1";
        vms::run_script(test.registry.dir(), script, &[]).await;
        let archive = test.registry.dir().join("data.tar");
        test.succeed(&format!("image import {} --node node-1", archive.display())).await;
        test.succeed("image prepare localhost/data:1 --node node-1").await;
        let mut pod = data_images::reader(
            "reader",
            "node-2",
            "localhost/data:1",
            "localhost/shell",
            &["sleep", "600"],
        );
        pod["spec"]["volumes"][0]["image"]["pullPolicy"] = "Never".into();
        test.apply(&pod.to_string()).await;
        test.assert_reads("reader", &data, 0).await;
        test.succeed("drain node-1 --deadline 1m").await;
        test.cluster.kill_node(0);
        test.succeed("delete node node-1").await;
        test.assert_reads("reader", &data, 3).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn pods_and_builds_fall_back_to_the_registry_beside_images_that_it_has_lost() {
        if !requirements::is_root() {
            return;
        }
        let mut test = Fixture::start(2, RegistryAuth::Password, "").await;
        let data = push_with_login(&test).await;
        for name in ["kept", "lost-1", "lost-2", "lost-3"] {
            let image = push_task(&test, name).await;
            test.succeed(&format!("image prepare {image} --node node-1")).await;
            run_on(&test, "node-2", name, &image).await;
        }
        let base = DataImage::push(&test.registry, "base:1").await.unwrap();
        test.succeed(&format!("image prepare {} --node node-1", base.name)).await;
        test.mount("first", "node-2", &base.name).await;
        test.assert_reads("first", &base, 0).await;
        test.succeed("delete pod first").await;
        let dir = test.registry.dir().to_owned();
        vms::run_script(&dir, "rm -r registry/docker/registry/v2/repositories/lost-*", &[]).await;
        test.cluster.kill_node(0);
        test.succeed("delete node node-1").await;
        assert!(test.sh("kept", "cat /3/file").await == data.files[3]);

        let dockerfile = format!("FROM localhost/shell\nCOPY --from={} /5/file /file", base.name);
        let build = test.bossctl.run_with_input(&["build", "-t", "built", "-"], &dockerfile).await;
        assert_eq!(build.code, 0, "{build:?}");
        assert!(test.succeed("run --rm --network none built cat /file").await == base.files[5]);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_push_has_the_files_of_a_lazily_loaded_base() {
        if !requirements::is_root() {
            return;
        }
        let test = Fixture::start(2, RegistryAuth::Password, "").await;
        let (data, image) = (push_with_login(&test).await, push_task(&test, "task:1").await);
        test.succeed(&format!("image prepare {image} --node node-1")).await;
        data_images::remove_layers(&test.registry).await;
        test.succeed("cordon node-1").await;
        let copy = format!("{}/copy:1", test.registry.name());
        let dockerfile = format!("FROM {image}\nENV COPY=1");
        let build =
            test.bossctl.run_with_input(&["build", "--push", "-t", &copy, "-"], &dockerfile).await;
        assert_eq!(build.code, 0, "{build:?}");
        let script = format!(
            "skopeo copy -q --src-tls-verify=false --src-creds={}:{} docker://{copy} dir:pushed
             mkdir files; for blob in pushed/*; do tar -C files -xf $blob 2>/dev/null || true; done",
            LOGIN.0, LOGIN.1
        );
        vms::run_script(test.registry.dir(), &script, &[]).await;
        assert!(
            fs::read_to_string(test.registry.dir().join("files/3/file")).unwrap() == data.files[3]
        );
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_sandbox_in_the_bucket_wakes_without_its_node_and_its_login() {
        let Some(criu) = criu::program().filter(|_| requirements::is_root()) else { return };
        let Some(bucket) = Bucket::start().await else { return };
        let cluster = Cluster::prepare(Spec { nodes: 2, ..Spec::default() });
        bucket.configure(&cluster, "");
        moves::configure_criu(&cluster, &criu);
        let mut test = Fixture::bring_up(cluster, RegistryAuth::Password, "").await;
        moves::wait_for_hibernation(&test.cluster, 2).await;
        let (data, image) = (push_with_login(&test).await, push_task(&test, "task:1").await);
        test.succeed(&format!("image prepare {image} {} --node node-1", data.name)).await;

        let mut pod = data_images::reader("reader", "", &data.name, &image, &["sleep", "600"]);
        pod["spec"]["containers"][0]["imagePullPolicy"] = "IfNotPresent".into();
        test.succeed("cordon node-2").await;
        test.apply(&pod.to_string()).await;
        test.assert_reads("reader", &data, 0).await;
        test.succeed("suspend --hibernate --bucket reader").await;
        let is_uploaded = async || {
            let indexes = test.succeed("get imageindexes -o yaml").await;
            let node = test.succeed("get pod reader -o jsonpath={.spec.nodeName}").await;
            let count = indexes.matches("inBucket: true").count();
            wait::holds(count == 2 && node.trim().is_empty(), indexes + &node)
        };
        test.cluster.wait("the pod and its images are in the bucket", is_uploaded).await;
        test.cluster.kill_node(0);
        for line in ["delete node node-1", "delete secret registry-login", "uncordon node-2"] {
            test.succeed(line).await;
        }
        test.succeed("resume reader").await;
        test.assert_reads("reader", &data, 4).await;
        assert!(test.sh("reader", "cat /5/file").await == data.files[5]);

        let mut other =
            data_images::reader("other", "node-2", &data.name, "localhost/shell", &["sh"]);
        other["spec"]["imagePullSecrets"] = Value::Null;
        test.apply(&other.to_string()).await;
        test.wait_for_output("get pod other -o yaml", "refuses access").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_bucket_keeps_an_image_for_its_pod_and_df_counts_it() {
        let Some(bucket) = Bucket::start().await.filter(|_| requirements::is_root()) else {
            return;
        };
        let cluster = Cluster::prepare(Spec { nodes: 2, ..Spec::default() });
        bucket.configure(&cluster, "");
        let config = "[images]\nindex_min_mib = 15\n";
        let mut test = Fixture::bring_up(cluster, RegistryAuth::Password, config).await;
        let data = push_with_login(&test).await;
        test.mount("first", "node-1", &data.name).await;
        test.wait_for_output("get imageindexes -o yaml", "inBucket: true").await;
        data_images::remove_layers(&test.registry).await;
        test.mount("reader", "node-2", &data.name).await;
        test.assert_reads("reader", &data, 0).await;
        test.cluster.kill_node(0);
        test.succeed("delete node node-1").await;
        // The pass that uploads another image has judged the first one.
        test.succeed("image prepare localhost/shell").await;
        let is_uploaded = async || {
            let indexes = test.succeed("get imageindexes -o yaml").await;
            wait::holds(indexes.matches("inBucket: true").count() == 2, indexes)
        };
        test.cluster.wait("both images are in the bucket", is_uploaded).await;
        test.assert_reads("reader", &data, 4).await;
        let (counted, stored) = (stored_bytes(&test, "Bucket", "bytes").await, bucket.bytes());
        assert!((stored * 95 / 100..=stored).contains(&counted), "{counted} of {stored}");
    }
}
