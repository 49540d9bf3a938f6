//! Tests sandboxes on lazily loaded images: the file server, the node's cache, and the providers.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use boss_chaos_tests::{
    binaries,
    cluster::{Cluster, Spec},
    data_images, proc,
    process::kill_process,
    registry::RegistryAuth,
    requirements, vms, wait,
};
use boss_proto::v1;
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::fixture::Fixture;

/// The index of `node-2`, which has no content of the image at first.
const NODE: usize = 1;
const DATA_BYTES: u64 = 8 * 3_000_000;
/// Creates two layers. `/data/N` is random, and `/sums/N` has its checksum.
const LAYERS: &str = "mkdir -p a/bin a/data a/sums a/opaque b/opaque b/tmp; mkdir -m 1777 a/tmp
    for name in sh sleep cat ls stat md5sum chmod; do cp /bin/$name a/bin
        cp --parents $(ldd /bin/$name | grep -o '/[^ ]*') a; done
    for n in 0 1 2 3 4 5 6 7; do
        head -c 3000000 /dev/urandom >a/data/$n; (cd a; md5sum data/$n >sums/$n); done
    touch a/deleted a/opaque/old b/.wh.deleted b/opaque/.wh..wh..opq; echo new >b/opaque/new
    chown 7:8 b/opaque/new; ln b/opaque/new b/opaque/link
    tar -cf 1.tar -C a .; tar -cf 2.tar -C b .wh.deleted opaque";
const INSPECT: &str =
    "md5sum -c sums/0 && cat opaque/new && ! test -e deleted && stat -c '%n %u:%g %h' opaque/*";
const INSPECTED: &str = "data/0: OK\nnew\nopaque/link 7:8 2\nopaque/new 7:8 2\n";

/// A cluster with an image that only the index on `node-1` can deliver.
struct Lazy {
    test: Fixture,
    image: String,
}

impl Lazy {
    async fn start(config: &str) -> Option<Self> {
        requirements::is_root().then_some(())?;
        let test = Fixture::start(2, RegistryAuth::Anonymous, config).await;
        Some(Self::prepare(test, LAYERS).await)
    }

    async fn prepare(test: Fixture, layers: &str) -> Self {
        vms::run_script(test.registry.dir(), layers, &[]).await;
        let source = format!("tarball:{0}/1.tar:{0}/2.tar", test.registry.dir().display());
        let image = test.registry.push(&source, "task:1").await.unwrap();
        test.succeed(&format!("image prepare {image} --node node-1")).await;
        data_images::remove_layers(&test.registry).await;
        Self { test, image }
    }

    fn spec(&self, mut spec: Value) -> Value {
        spec["nodeName"] = json!("node-2");
        spec["network"] = json!({ "mode": "none" });
        spec["terminationGracePeriodSeconds"] = json!(0);
        spec["containers"] =
            json!([{ "name": "main", "image": self.image, "command": ["sleep", "600"] }]);
        spec
    }

    async fn create(&self, name: &str, spec: Value) {
        let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec });
        self.test.apply(&pod.to_string()).await;
    }

    async fn run(&self, name: &str, spec: Value) {
        self.create(name, self.spec(spec)).await;
        assert_eq!(self.test.sh(name, INSPECT).await, INSPECTED, "{name}");
    }

    async fn verify(&self, pod: &str, files: &str) {
        self.test.sh(pod, &format!("md5sum -c sums/{files}")).await;
    }

    /// Runs the image in a Job, and returns the name of its pod.
    async fn run_job(&self) -> String {
        let template = json!({ "spec": self.spec(json!({ "restartPolicy": "Never" })) });
        let job = json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": { "name": "job" }, "spec": { "template": template } });
        self.test.apply(&job.to_string()).await;
        self.test.wait_for_output("get pods -o name", "job-").await;
        let pods = self.test.succeed("get pods -o name").await;
        pods.split(['/', '\n']).find(|name| name.starts_with("job-")).unwrap().to_owned()
    }

    /// Lists the files in the node's cache.
    fn objects(&self) -> Vec<PathBuf> {
        let dir = self.test.cluster.node_state_dir(NODE).join("images/lazy/objects");
        fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
    }

    fn cached_bytes(&self) -> u64 {
        self.objects().into_iter().flat_map(fs::metadata).map(|file| file.blocks() * 512).sum()
    }

    /// Whether the kernel lets containers read the cache directly.
    fn has_redirects(&self) -> bool {
        self.test.cluster.node_state_dir(NODE).join("images/lazy/image-mounts/cached").exists()
    }

    /// Signals the file server and its standby, once both run.
    async fn signal_file_server(&self, signal: Signal) {
        let dir = self.test.cluster.node_state_dir(NODE).join("images/lazy");
        let find = async || {
            let found =
                proc::with_command_line(&format!("boss-node image-server {}", dir.display()));
            wait::holds(found.len() == 2, format!("{found:?}")).map(|()| found)
        };
        for process in self.test.cluster.wait("the file server has a standby", find).await {
            kill_process(process, signal);
        }
    }

    async fn assert_fails_for_image(&self, pod: &str) {
        self.test.cluster.wait_for_phase(pod, "Failed").await;
        let pods = self.test.cluster.client(1).api::<v1::Pod>("default");
        let status = pods.get(pod).await.unwrap().status.unwrap();
        assert_eq!(status.infrastructure_failure, "ImageUnavailable");
        assert!(status.message.contains(&self.image), "{status:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn containers_fetch_only_what_they_read_into_a_cache_that_is_smaller_than_their_image() {
    let Some(lazy) = Lazy::start("[images]\ncache_mib = 12\n").await else { return };
    lazy.run("plain", json!({})).await;
    lazy.run("mapped", json!({ "hostUsers": false })).await;
    assert!((1..DATA_BYTES / 3).contains(&lazy.cached_bytes()), "{}", lazy.cached_bytes());
    lazy.test.sh("mapped", "echo changed >>data/1").await;
    lazy.test.refuse(&format!("image rm {} --node node-2", lazy.image), "", "cannot remove").await;
    lazy.test.succeed("image prune --all --node node-1").await;
    lazy.test.succeed("image prune --all --node node-2").await;
    lazy.verify("plain", "*").await;
    assert!(lazy.cached_bytes() < DATA_BYTES * 3 / 4, "{}", lazy.cached_bytes());

    lazy.test.succeed("delete pod plain mapped").await;
    let is_empty = async || {
        lazy.test.succeed("image prune --all --node node-2").await;
        wait::holds(lazy.cached_bytes() == 0, "content is cached")
    };
    lazy.test.cluster.wait("the content is removed with its image", is_empty).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_read_survives_crashes_of_the_file_server_and_the_agent() {
    let Some(mut lazy) = Lazy::start("").await else { return };
    lazy.run("reader", json!({})).await;
    // The programs must be cached before their source stops.
    lazy.test.sh("reader", "ls -l /; sleep 0.05; cat sums/5").await;
    let source = lazy.test.cluster.node(0).unwrap().id();
    kill_process(source, Signal::SIGSTOP);
    let start = "md5sum -c sums/5 >result 2>&1 & until ls -l /proc/$!/fd/4; do sleep 0.05; done";
    lazy.test.sh("reader", start).await;
    lazy.signal_file_server(Signal::SIGKILL).await;
    lazy.verify("reader", "0").await;
    lazy.signal_file_server(Signal::SIGCONT).await;
    lazy.test.cluster.kill_node(NODE);
    lazy.test.cluster.start_node(NODE);
    kill_process(source, Signal::SIGCONT);
    let has_read = async || {
        let output = lazy.test.bossctl.run(&["exec", "reader", "--", "cat", "result"]).await;
        wait::holds(output.stdout == "data/5: OK\n", format!("{output:?}"))
    };
    lazy.test.cluster.wait("the read ends", has_read).await;

    // Without any of the three processes, the mounts are lost.
    lazy.test.cluster.kill_node(NODE);
    lazy.signal_file_server(Signal::SIGSTOP).await;
    lazy.signal_file_server(Signal::SIGKILL).await;
    lazy.test.cluster.start_node(NODE);
    lazy.assert_fails_for_image("reader").await;
    lazy.run("next", json!({})).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_of_a_lazily_loaded_sandbox_needs_neither_the_index_nor_the_cache() {
    let Some(lazy) = Lazy::start("[images]\ncache_mib = 12\n").await else { return };
    lazy.run("source", json!({})).await;
    lazy.test.sh("source", "chmod 600 data/2").await;
    lazy.test.succeed("snapshot create source saved").await;
    lazy.test.succeed("delete pod source").await;
    lazy.test.succeed("delete imageindexes --all").await;
    lazy.test.succeed("image prune --all --node node-2").await;
    for node in ["node-1", "node-2"] {
        let mut spec = lazy.spec(json!({}));
        spec["nodeName"] = json!(node);
        spec["containers"][0]["image"] = json!("snapshot.boss.dev/saved");
        lazy.create(node, spec).await;
        assert_eq!(lazy.test.sh(node, "stat -c %a data/2").await, "600\n");
        lazy.verify(node, "*").await;
    }
}

/// Runs a pod on an agent of the last release, and then replaces both agents under their pods.
pub(crate) async fn check_upgrade(release: &Path) {
    let mut cluster = Cluster::prepare(Spec { nodes: 3, ..Spec::default() });
    cluster.use_node_binary(2, release.join("boss-node"));
    let installed = cluster.dir().join("boss-node");
    fs::copy(binaries::find("boss-node").unwrap(), &installed).unwrap();
    cluster.use_node_binary(NODE, installed.clone());
    let test = Fixture::bring_up(cluster, RegistryAuth::Anonymous, "").await;
    let mut lazy = Lazy::prepare(test, LAYERS).await;
    lazy.run("new", json!({})).await;
    let source = format!("tarball:{0}/1.tar:{0}/2.tar", lazy.test.registry.dir().display());
    lazy.test.registry.push(&source, "task:1").await.unwrap();
    let mut spec = lazy.spec(json!({}));
    spec["nodeName"] = json!("node-3");
    lazy.create("old", spec.clone()).await;
    lazy.verify("old", "0").await;

    fs::remove_file(installed).unwrap();
    lazy.test.cluster.upgrade_node(NODE).await;
    lazy.test.wait_for_image("node-2", &lazy.image, true).await;
    lazy.verify("new", "3").await;
    lazy.signal_file_server(Signal::SIGKILL).await;
    lazy.verify("new", "6").await;

    lazy.test.succeed("snapshot create new saved").await;
    spec["containers"][0]["image"] = json!("snapshot.boss.dev/saved");
    lazy.create("copy", spec).await;
    lazy.verify("copy", "*").await;
    lazy.test.cluster.upgrade_node(2).await;
    lazy.test.wait_for_image("node-3", &lazy.image, true).await;
    lazy.verify("old", "*").await;

    // The file server of the release keeps running, and must be able to serve a new image.
    let lazy = Lazy::prepare(lazy.test, &format!("rm -r a b; {LAYERS}")).await;
    let mut spec = lazy.spec(json!({}));
    spec["nodeName"] = json!("node-3");
    spec["containers"][0]["imagePullPolicy"] = json!("Always");
    lazy.create("later", spec).await;
    assert_eq!(lazy.test.sh("later", INSPECT).await, INSPECTED);
}

mod long {
    use super::*;
    use crate::storage::SmallDisk;

    /// Starts a cluster whose image is 2.5 times as large as the disk of `node-2`.
    async fn start_with_small_disk() -> Option<(SmallDisk, Lazy)> {
        requirements::is_root().then_some(())?;
        let cluster = Cluster::prepare(Spec { nodes: 2, ..Spec::default() });
        let disk = SmallDisk::mount(cluster.node_state_dir(NODE), 80);
        let test = Fixture::bring_up(cluster, RegistryAuth::Anonymous, "").await;
        let layers = LAYERS.replace("0 1 2 3 4 5 6 7", "$(seq 0 69)");
        Some((disk, Lazy::prepare(test, &layers).await))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_sandbox_and_a_workload_read_more_than_the_disk_of_their_node_holds() {
        let Some((_disk, lazy)) = start_with_small_disk().await else { return };
        lazy.run("sandbox", json!({})).await;
        lazy.verify("sandbox", "*").await;
        lazy.test.succeed("delete pod sandbox").await;
        lazy.test.succeed("image prune --all --node node-2").await;
        lazy.verify(&lazy.run_job().await, "*").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_content_of_a_finished_job_can_be_reclaimed() {
        let Some(Lazy { test, image }) = Lazy::start("").await else { return };
        test.succeed("cordon node-1").await;
        test.succeed(&format!("create job job --image {image} -- md5sum data/0")).await;
        test.wait_for_output("get pods", "Succeeded").await;
        let is_reclaimable = async || {
            let report: Value =
                serde_json::from_str(&test.succeed("df --node node-2 -o json").await).unwrap();
            let items = report["items"].as_array().unwrap().iter();
            let bytes: u64 = items.filter_map(|item| item["reclaimableBytes"].as_u64()).sum();
            wait::holds(bytes > DATA_BYTES / 8, &report)
        };
        test.cluster.wait("the content is not pinned", is_reclaimable).await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_read_waits_while_the_disk_is_full() {
        let Some((disk, lazy)) = start_with_small_disk().await else { return };
        lazy.run("reader", json!({})).await;
        let mounts = lazy.test.cluster.node_state_dir(NODE).join("images/lazy/image-mounts");
        let layers = fs::read_dir(mounts).unwrap().flatten();
        let file = layers.map(|layer| layer.path().join("fs/data/40")).find(|path| path.exists());
        // Nothing is left to evict.
        lazy.objects().iter().for_each(|path| fs::remove_file(path).unwrap());
        disk.leave_free(0);
        #[expect(
            clippy::disallowed_methods,
            reason = "the test asks whether the read has finished"
        )]
        let read = tokio::task::spawn_blocking(move || fs::read(file.unwrap()));
        let has_tried = async || {
            let log = lazy.test.cluster.log_of("node-2");
            wait::holds(log.contains("waits for disk space") || read.is_finished(), "not yet")
        };
        lazy.test.cluster.wait("the content cannot be written", has_tried).await;
        disk.leave_free(u64::MAX);
        let original = fs::read(lazy.test.registry.dir().join("a/data/40")).unwrap();
        assert!(read.await.unwrap().unwrap() == original);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn equal_files_of_different_layers_share_their_page_cache() {
        let Some(mut lazy) = Lazy::start("").await else { return };
        lazy.run("first", json!({})).await;
        if !lazy.has_redirects() {
            return boss_base::skip::missing("a shared page cache needs Linux 6.16");
        }
        let dir = lazy.test.registry.dir().to_owned();
        lazy.create("same", lazy.spec(json!({}))).await;
        vms::run_script(&dir, "tar -cf 3.tar --mtime=@1 -C a .", &[]).await;
        let source = format!("tarball:{}/3.tar", dir.display());
        lazy.image = lazy.test.registry.push(&source, "other:1").await.unwrap();
        lazy.test.succeed(&format!("image prepare {} --node node-1", lazy.image)).await;
        lazy.create("other", lazy.spec(json!({}))).await;
        let data = fs::read(dir.join("a/data/0")).unwrap();
        let object =
            lazy.objects().into_iter().find(|path| fs::read(path).is_ok_and(|bytes| bytes == data));
        let object = object.unwrap().display().to_string();
        let resident = format!("test $(fincore -bno RES {object})");
        // If a pod had a copy of its own, its second read would not load the cached file again.
        for pod in ["same", "other", "same", "other"] {
            let evict =
                format!("sync {object}; dd if={object} iflag=nocache count=0; {resident} = 0");
            vms::run_script(&dir, &evict, &[]).await;
            lazy.verify(pod, "0").await;
            vms::run_script(&dir, &format!("{resident} -ge {}", data.len()), &[]).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_later_start_prefetches_what_the_first_has_read_and_a_workload_fetches_everything() {
        let Some(lazy) = Lazy::start("").await else { return };
        let Lazy { test, image } = &lazy;
        lazy.run("first", json!({})).await;
        test.succeed("delete pod first").await;
        let is_recorded = async || {
            let indexes = test.succeed("get imageindexes -o yaml").await;
            wait::holds(indexes.contains("prefetchList"), indexes)
        };
        test.cluster.wait("the reads are recorded", is_recorded).await;
        test.succeed("image prune --all --node node-2").await;
        assert_eq!(lazy.cached_bytes(), 0);
        test.succeed(&format!("image pull {image} --node node-2")).await;
        let has = |bytes| wait::holds(lazy.cached_bytes() > bytes, lazy.cached_bytes().to_string());
        test.cluster.wait("the first file is prefetched", async || has(DATA_BYTES / 8)).await;

        let pod = lazy.run_job().await;
        let is_complete = async || {
            let objects = lazy.objects().into_iter().flat_map(fs::metadata);
            wait::holds(objects.filter(|file| file.len() == DATA_BYTES / 8).count() == 8, "not yet")
        };
        test.cluster.wait("the image is complete", is_complete).await;
        test.sh(&pod, "cat sums/* bin/* >/dev/null").await;
        kill_process(test.cluster.node(0).unwrap().id(), Signal::SIGSTOP);
        lazy.verify(&pod, "*").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_pod_whose_read_finds_no_source_fails_with_the_name_of_its_image() {
        let Some(mut lazy) = Lazy::start("").await else { return };
        lazy.run("reader", json!({})).await;
        lazy.run("idle", json!({})).await;
        lazy.test.cluster.kill_node(0);
        lazy.test.sh("reader", "md5sum data/5 >result 2>&1 &").await;
        let has_failed = async || {
            let pod = lazy.test.succeed("get pod reader -o yaml").await;
            wait::holds(pod.contains("ImageUnavailable"), pod)
        };
        wait::or_fail(
            wait::until("the read fails", std::time::Duration::from_secs(180), has_failed).await,
        );
        lazy.assert_fails_for_image("reader").await;
        // A loop device hides the reader, so older kernels fail both pods.
        if lazy.has_redirects() {
            lazy.verify("idle", "0").await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn an_adopted_microvm_keeps_its_files_after_a_pull_of_its_image_under_another_name() {
        if !vms::can_run() {
            return boss_base::skip::missing("QEMU is not installed");
        }
        let Some(mut lazy) = Lazy::start("[providers.microvm]\naccelerator = 'emulation'\n").await
        else {
            return;
        };
        vms::wait_for_provider_of(&lazy.test.cluster, NODE, "microvm", |provider| provider.healthy)
            .await;
        lazy.run("microvm", json!({ "sandboxClass": "microvm" })).await;
        let source = format!("tarball:{0}/1.tar:{0}/2.tar", lazy.test.registry.dir().display());
        let other = lazy.test.registry.push(&source, "other:1").await.unwrap();
        lazy.test.succeed(&format!("image pull {other} --node node-2")).await;
        lazy.test.cluster.upgrade_node(NODE).await;
        lazy.test.wait_for_image("node-2", &other, true).await;
        lazy.test.succeed("image prune --all --node node-2").await;
        lazy.verify("microvm", "*").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn gvisor_microvms_and_build_steps_start_before_their_image_has_arrived() {
        if !vms::can_run()
            || !std::env::split_paths(&std::env::var("PATH").unwrap())
                .any(|dir| Path::exists(&dir.join("runsc")))
        {
            return boss_base::skip::missing("QEMU or runsc is not installed");
        }
        let config = "[providers.microvm]\naccelerator = 'emulation'\n[providers.runsc]\n";
        let Some(lazy) = Lazy::start(config).await else { return };
        let Lazy { test, image } = &lazy;
        for (name, spec) in [
            ("runsc", json!({ "runtimeClassName": "gvisor" })),
            ("microvm", json!({ "sandboxClass": "microvm" })),
        ] {
            vms::wait_for_provider_of(&test.cluster, NODE, name, |provider| provider.healthy).await;
            lazy.run(name, spec).await;
        }
        assert!(lazy.cached_bytes() < DATA_BYTES * 3 / 4, "{}", lazy.cached_bytes());
        test.succeed("suspend --hibernate microvm").await;
        test.succeed("resume microvm").await;
        lazy.verify("microvm", "*").await;

        let context = test.registry.dir().join("b");
        let dockerfile = format!(
            "FROM {image}\nRUN --network=none md5sum -c sums/3 >result\nCOPY --from={image} data/4 data/4\n"
        );
        fs::write(context.join("Dockerfile"), dockerfile).unwrap();
        test.succeed(&format!("build -t built {}", context.display())).await;
        test.succeed("run -d --name built --network none built sleep 600").await;
        assert_eq!(
            test.sh("built", "cat result; md5sum -c sums/4").await,
            "data/3: OK\ndata/4: OK\n"
        );
    }
}
