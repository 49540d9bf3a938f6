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
    pub(super) async fn mount(&self, pod: &str, node: &str, data: &str) {
        let pod = data_images::reader(pod, node, data, "localhost/shell", &["sleep", "600"]);
        self.apply(&pod.to_string()).await;
    }

    pub(super) async fn assert_reads(&self, pod: &str, data: &DataImage, file: usize) {
        let text = self.sh(pod, &format!("cat /data/{file}/file")).await;
        assert!(text == data.files[file], "file {file} differs in pod {pod}");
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
    let test = Fixture::start(2, RegistryAuth::Anonymous, "").await;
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
    let names = test.succeed("image prepare localhost/shell localhost/shell:latest").await;
    assert_eq!(names.matches(" unchanged\n").count(), 1, "{names}");
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_a_large_image_that_nobody_has_prepared_is_unpacked_on_every_node() {
    if !requirements::is_root() {
        return;
    }
    let test = Fixture::start(2, RegistryAuth::Anonymous, "").await;
    let dir = test.registry.dir();
    let script = "head -c 70M /dev/urandom >file; tar -cf layer.tar file";
    boss_chaos_tests::vms::run_script(dir, script, &[]).await;
    let source = format!("tarball:{}/layer.tar", dir.display());
    let image = test.registry.push(&source, "large:1").await.expect("the push succeeds");
    for node in ["node-1", "node-2"] {
        test.mount(node, node, &image).await;
        test.cluster.wait_for_phase(node, "Running").await;
    }
    assert_eq!(test.indexes().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_use_indexes_an_image_and_the_servers_relay_it_without_a_peer_port() {
    if !requirements::is_root() {
        return;
    }
    let config = "[images]\nindex_min_mib = 15\nserve_peers = false\n";
    let test = Fixture::start(2, RegistryAuth::Anonymous, config).await;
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
    let test = Fixture::start(2, RegistryAuth::Password, &config).await;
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
async fn the_layers_of_a_failed_private_pull_stay_private_after_a_restart() {
    let public = Registry::start(RegistryAuth::Anonymous).await.unwrap();
    let config = format!("[images.registries.\"{}\"]\nplain_http = true\n", public.name());
    let mut test = Fixture::start(1, RegistryAuth::Password, &config).await;
    // The pull fails after its downloads, because a hard link has no target.
    let script = "head -c 200000 /dev/urandom >secret; tar -cf 1.tar secret
        touch target; ln target link; tar -cf 2.tar target link; tar --delete -f 2.tar target";
    vms::run_script(test.registry.dir(), script, &[]).await;
    let dir = test.registry.dir().display().to_string();
    let first = format!("tarball:{dir}/1.tar");
    let private = test.registry.push(&format!("{first}:{dir}/2.tar"), "data:1").await.unwrap();
    let copy = public.push(&first, "data:1").await.unwrap();
    data_images::remove_layers(&public).await;
    data_images::log_in(&test.registry, test.bossctl.home()).unwrap();
    test.refuse(&format!("image pull {private}"), "", "hard link").await;
    // Its owner resumes without a download.
    data_images::remove_layers(&test.registry).await;
    test.refuse(&format!("image pull {private}"), "", "hard link").await;
    test.refuse(&format!("image pull {copy}"), "", "cannot pull").await;
    test.cluster.upgrade_node(0).await;
    test.wait_for_image("node-1", "localhost/shell", true).await;
    test.refuse(&format!("image pull {copy}"), "", "cannot pull").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_on_several_nodes_mount_a_volume_snapshot_which_then_cannot_be_deleted() {
    if !requirements::is_root() {
        return;
    }
    for config in ["", "[images]\nlazy = false\n"] {
        let test = Fixture::start(3, RegistryAuth::Anonymous, config).await;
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
    use std::time::Duration;

    use boss_chaos_tests::{
        bucket::Bucket,
        cluster::{Cluster, Spec},
    };

    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_bucket_keeps_shared_content_until_the_last_index_is_deleted() {
        let Some(bucket) = Bucket::start().await.filter(|_| requirements::is_root()) else {
            return;
        };
        let cluster = Cluster::prepare(Spec { nodes: 2, ..Spec::default() });
        bucket.configure(&cluster, "");
        let mut test = Fixture::bring_up(cluster, RegistryAuth::Anonymous, "").await;
        let data = DataImage::push(&test.registry, "data:1").await.unwrap();
        test.succeed(&format!("image prepare {}", data.name)).await;
        let first = test.indexes().await.remove(0).metadata.unwrap().name;
        vms::run_script(test.registry.dir(), "tar -cf other.tar 0 1", &[]).await;
        let source = format!("tarball:{}/other.tar", test.registry.dir().display());
        let other = test.registry.push(&source, "other:1").await.unwrap();
        test.succeed(&format!("image prepare {other}")).await;
        let are_copied = async || {
            let indexes = test.succeed("get imageindexes -o yaml").await;
            wait::holds(indexes.matches("inBucket: true").count() == 2, indexes)
        };
        test.cluster.wait("both are in the bucket", are_copied).await;
        test.cluster.kill_node(0);
        data_images::remove_layers(&test.registry).await;

        let count = || bucket.objects().iter().filter(|path| path.contains("/images/")).count();
        let has_fewer = async |limit: usize| {
            let check = async || wait::holds(count() < limit, format!("{:?}", bucket.objects()));
            wait::or_fail(wait::until("content is deleted", Duration::from_secs(90), check).await);
        };
        let before = count();
        test.succeed(&format!("delete imageindex {first}")).await;
        has_fewer(before).await;
        test.mount("reader", "node-2", &other).await;
        test.assert_reads("reader", &data, 0).await;
        test.assert_reads("reader", &data, 1).await;
        test.succeed("delete imageindexes --all").await;
        has_fewer(1).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_list_is_prepared_on_one_node_despite_restarts_of_the_leader_and_the_agent() {
        let cluster = Cluster::prepare(Spec { servers: 3, nodes: 2, ..Spec::default() });
        let mut test = Fixture::bring_up(cluster, RegistryAuth::Anonymous, "").await;
        let mut args = vec!["image".to_owned(), "prepare".to_owned()];
        for tag in 0..20 {
            args.push(DataImage::push(&test.registry, &format!("data:{tag}")).await.unwrap().name);
        }
        let leader = test.cluster.leader().await;
        let command = test.bossctl.start(&args, None);
        let has_done =
            |count| wait::holds(command.stdout().lines().count() >= count, command.stderr());
        test.cluster.wait("the first is prepared", async || has_done(1)).await;
        test.cluster.kill_server(leader);
        test.cluster.start_server(leader);
        test.cluster.wait("more are prepared", async || has_done(6)).await;
        test.cluster.kill_node(0);
        test.cluster.start_node(0);
        let output = command.wait().await;
        assert_eq!(output.code, 0, "{output:?}");
        let indexes = test.succeed("get imageindexes").await;
        assert_eq!(indexes.matches("node-1").count(), 20, "{indexes}");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_pod_keeps_reading_after_the_node_with_the_index_is_deleted() {
        if !requirements::is_root() {
            return;
        }
        let mut test = Fixture::start(3, RegistryAuth::Anonymous, "").await;
        let data = DataImage::push(&test.registry, "data:1").await.unwrap();
        test.succeed(&format!("image prepare {} --node node-1", data.name)).await;
        test.mount("reader", "node-2", &data.name).await;
        test.assert_reads("reader", &data, 0).await;
        test.cluster.stop_node(0).await;
        test.succeed("delete node node-1").await;
        test.assert_reads("reader", &data, 4).await;
        test.wait_for_output("get imageindexes", "node-2").await;
        data_images::remove_layers(&test.registry).await;
        test.mount("later", "node-3", &data.name).await;
        test.assert_reads("later", &data, 7).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_pod_keeps_its_imported_and_built_images_when_all_other_copies_are_gone() {
        if !requirements::is_root() {
            return;
        }
        let mut test = Fixture::start(2, RegistryAuth::Anonymous, "").await;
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
        let test = Fixture::start(2, RegistryAuth::Password, "").await;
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
