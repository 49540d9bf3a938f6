//! Tests how images are indexed, and where nodes get their content.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

use std::fs;

use boss_chaos_tests::{
    data_images::{self, DataImage},
    registry::{Registry, RegistryAuth},
    requirements, vms,
    volume_snapshots::claim,
    wait,
};
use boss_proto::{quantity::Bytes, v1};

use super::fixture::Fixture;

impl Fixture {
    async fn mount(&self, pod: &str, node: &str, data: &str) {
        let pod = data_images::reader(pod, node, data, "localhost/shell", &["sleep", "600"]);
        self.apply(&pod.to_string()).await;
    }

    async fn assert_reads(&self, pod: &str, data: &DataImage, file: usize) {
        let text = self.sh(pod, &format!("cat /data/{file}/file")).await;
        assert!(text == data.files[file], "file {file} differs in pod {pod}");
    }

    async fn wait_for_output(&self, line: &str, text: &str) {
        let is_printed = async || {
            let output = self.succeed(line).await;
            wait::holds(output.contains(text), output)
        };
        self.cluster.wait(text, is_printed).await;
    }

    async fn indexes(&self) -> Vec<v1::ImageIndex> {
        self.cluster.admin().list::<v1::ImageIndex>("").await.unwrap().0
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prepared_images_share_their_files_and_start_without_the_layers_in_the_registry() {
    if !requirements::is_root() {
        return;
    }
    let test = Box::pin(Fixture::start(2, RegistryAuth::Anonymous, "")).await;
    let data = DataImage::push(&test.registry, "data:1").await.unwrap();
    vms::run_script(test.registry.dir(), "tar -cf other.tar --mtime=@1 [0-7]", &[]).await;
    let source = format!("tarball:{}/other.tar", test.registry.dir().display());
    let other = test.registry.push(&source, "other:1").await.unwrap();
    let list = format!("\u{feff}# tasks\r\n{0}\r\n{0}-missing\r\n\r\n{other}\r\n{0}", data.name);
    test.refuse("image prepare -f -", &list, "1 of 3 failed").await;
    assert!(test.succeed(&format!("image prepare {other}")).await.ends_with(" unchanged\n"));
    let size = |index: v1::ImageIndex| index.spec.unwrap().size.parse::<Bytes>().unwrap().0;
    let smallest = test.indexes().await.into_iter().map(size).min().unwrap();
    assert!(smallest < 100_000, "{smallest}");

    data_images::remove_layers(&test.registry).await;
    test.mount("reader", "node-2", &other).await;
    test.assert_reads("reader", &data, 5).await;
    test.succeed("delete pod reader").await;
    test.wait_for_output("get imageindexes -o yaml", "prefetchList").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_use_indexes_an_image_and_the_servers_relay_it_without_a_peer_port() {
    if !requirements::is_root() {
        return;
    }
    let config = "[images]\nindex_min_mib = 15\nserve_peers = false\n";
    let test = Box::pin(Fixture::start(2, RegistryAuth::Anonymous, config)).await;
    let data = DataImage::push(&test.registry, "data:1").await.unwrap();
    test.mount("first", "node-1", &data.name).await;
    test.cluster.wait_for_phase("first", "Running").await;
    data_images::remove_layers(&test.registry).await;
    test.mount("second", "node-2", &data.name).await;
    test.assert_reads("second", &data, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_of_a_private_images_manifest_gives_no_access_to_its_layers() {
    if !requirements::is_root() {
        return;
    }
    let public = Registry::start(RegistryAuth::Anonymous).await.unwrap();
    let config = format!("[images.registries.\"{}\"]\nplain_http = true\n", public.name());
    let test = Box::pin(Fixture::start(2, RegistryAuth::Password, &config)).await;
    let data = DataImage::push(&test.registry, "data:1").await.unwrap();
    let source = format!("tarball:{}/layer.tar", test.registry.dir().display());
    let copy = public.push(&source, "data:1").await.unwrap();
    data_images::remove_layers(&public).await;
    test.apply(&data_images::log_in(&test.registry, test.bossctl.home()).unwrap().to_string())
        .await;
    // The first node pulls the whole image, and the second loads it lazily.
    for node in ["node-1", "node-2"] {
        test.mount(node, node, &data.name).await;
        test.assert_reads(node, &data, 0).await;
        test.refuse(&format!("image pull {copy} --node {node}"), "", "cannot pull").await;
        test.succeed(&format!("image prepare {}", data.name)).await;
    }
    test.refuse(&format!("image prepare {copy}"), "", "1 of 1 failed").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_on_several_nodes_mount_a_volume_snapshot_which_then_cannot_be_deleted() {
    if !requirements::is_root() {
        return;
    }
    for config in ["", "[images]\nlazy = false\n"] {
        let test = Box::pin(Fixture::start(3, RegistryAuth::Anonymous, config)).await;
        let claims = test.cluster.client(1).api::<v1::PersistentVolumeClaim>("default");
        claims.create(claim("data", None)).await.unwrap();
        test.succeed("run -d --name writer --network none --pull never -v data:/data localhost/shell sleep 600").await;
        test.sh("writer", "echo rows >/data/table").await;
        test.succeed("volume snapshot data first").await;
        for node in ["node-1", "node-2", "node-3"] {
            test.mount(node, node, "storagesnapshot.boss.dev/first").await;
            assert_eq!(test.sh(node, "(echo >/data/table) || cat /data/table").await, "rows\n");
        }
        test.refuse("delete storagesnapshot first", "", "mounts this snapshot").await;
    }
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_pod_keeps_its_imported_and_built_images_when_all_other_copies_are_gone() {
        if !requirements::is_root() {
            return;
        }
        let mut test = Box::pin(Fixture::start(2, RegistryAuth::Anonymous, "")).await;
        let (data, dir) =
            (DataImage::push(&test.registry, "data:1").await.unwrap(), test.registry.dir());
        vms::run_script(dir, "skopeo copy -q tarball:layer.tar oci:layout", &[]).await;
        test.succeed("cordon node-2").await;
        let name = format!("{}/imported:1", test.registry.name());
        test.succeed(&format!("image import {}/layout --name {name} --node node-1", dir.display()))
            .await;
        test.succeed("run -d --name source --network none --pull never localhost/shell sleep 600")
            .await;
        test.sh("source", "echo saved >/file").await;
        test.succeed("snapshot create source saved --replicas 1").await;
        test.succeed("uncordon node-2").await;
        for (pod, image) in [("imported", &*name), ("built", "snapshot.boss.dev/saved")] {
            test.succeed(&format!("image prepare {image}")).await;
            test.mount(pod, "node-2", image).await;
            test.cluster.wait_for_phase(pod, "Running").await;
        }
        let records = test.cluster.node_state_dir(1).join("images/index.json");
        let lazy_images = || fs::read_to_string(&records).unwrap().matches("\"lazy\"").count();
        assert!(lazy_images() > 0);
        test.succeed(&format!("image rm {name} --node node-1")).await;
        test.succeed("delete snapshot saved").await;
        test.cluster
            .wait("both are copied", async || wait::holds(lazy_images() == 0, "not yet"))
            .await;
        test.cluster.kill_node(0);
        test.assert_reads("imported", &data, 4).await;
        assert_eq!(test.sh("built", "cat /data/file").await, "saved\n");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_corrupt_or_deleted_index_is_made_again_from_the_registry_with_the_pull_secret() {
        if !requirements::is_root() {
            return;
        }
        let test = Box::pin(Fixture::start(2, RegistryAuth::Password, "")).await;
        let data = DataImage::push(&test.registry, "data:1").await.unwrap();
        test.apply(&data_images::log_in(&test.registry, test.bossctl.home()).unwrap().to_string())
            .await;
        test.succeed(&format!("image prepare {}", data.name)).await;
        test.mount("reader", "node-2", &data.name).await;
        test.assert_reads("reader", &data, 0).await;
        let name = test.indexes().await.remove(0).metadata.unwrap().name;
        data_images::corrupt(&test.cluster.node_state_dir(0), &name).unwrap();
        test.assert_reads("reader", &data, 3).await;
        test.wait_for_output("get imageindexes", "node-2").await;

        test.succeed(&format!("delete imageindex {name}")).await;
        for node in 0..2 {
            let blobs = test.cluster.node_state_dir(node).join("images/packs/blobs");
            let is_empty = async || wait::holds(fs::read_dir(&blobs).unwrap().count() == 0, node);
            test.cluster.wait("the blobs are removed", is_empty).await;
        }
        test.assert_reads("reader", &data, 6).await;
    }
}
