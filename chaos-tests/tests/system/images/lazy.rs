//! Tests sandboxes on lazily loaded images: the file server, the node's cache, and the providers.
#![allow(clippy::unwrap_used, reason = "the helpers are test code")]

use std::{fs, os::unix::fs::MetadataExt, path::Path};

use boss_chaos_tests::{
    data_images, proc, process::kill_process, registry::RegistryAuth, requirements, vms, wait,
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
        let test = Box::pin(Fixture::start(2, RegistryAuth::Anonymous, config)).await;
        vms::run_script(test.registry.dir(), LAYERS, &[]).await;
        let source = format!("tarball:{0}/1.tar:{0}/2.tar", test.registry.dir().display());
        let image = test.registry.push(&source, "task:1").await.unwrap();
        test.succeed(&format!("image prepare {image} --node node-1")).await;
        data_images::remove_layers(&test.registry).await;
        Some(Self { test, image })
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

    fn cached_bytes(&self) -> u64 {
        let objects =
            fs::read_dir(self.test.cluster.node_state_dir(NODE).join("images/lazy/objects"));
        let files = objects.into_iter().flatten().flatten().flat_map(|entry| entry.metadata());
        files.map(|file| file.blocks() * 512).sum()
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

mod long {
    use super::*;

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

        let template = json!({ "spec": lazy.spec(json!({ "restartPolicy": "Never" })) });
        let job = json!({ "apiVersion": "batch/v1", "kind": "Job", "metadata": { "name": "job" }, "spec": { "template": template } });
        test.apply(&job.to_string()).await;
        test.cluster.wait("the image is complete", async || has(DATA_BYTES)).await;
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
        if lazy.test.cluster.node_state_dir(NODE).join("images/lazy/image-mounts/cached").exists() {
            lazy.verify("idle", "0").await;
        }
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
