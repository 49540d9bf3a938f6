//! Tests namespaces that require signed images, with a real registry and the real cosign.

use std::{fs, path::PathBuf};

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    kubernetes_clients::Clients,
    registry::{Registry, RegistryAuth},
};
use bossctl_bootstrap::dev::shell_image;

use super::{pod, wait_for_waiting_reason};

const COSIGN: &str = "tools/cosign/bin/cosign";
const OFFLINE: &str = "--yes --use-signing-config=false --tlog-upload=false";
const BUNDLE: &str = "--new-bundle-format=true";
const CLASSIC: &str = "--new-bundle-format=false";
const REQUIRED: &str = "requires signed images";

struct Fixture {
    bossctl: Bossctl,
    cosign: Bossctl,
    cluster: Cluster,
    registry: Registry,
}

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

impl Fixture {
    async fn start() -> Self {
        let registry = Registry::start(RegistryAuth::Anonymous).await.expect("the registry starts");
        let cluster = Cluster::prepare(Spec { servers: 1, ..Spec::default() });
        registry.configure_nodes(&cluster).expect("the node has a configuration");
        let cluster = cluster.bring_up().await;
        let program = binaries::find_tool(COSIGN);
        let cosign =
            Bossctl::of(&cluster).with_program(program, vec![("COSIGN_PASSWORD", PathBuf::new())]);
        let bossctl = Bossctl::of(&cluster);
        let archive = shell_image::build().expect("this machine has a shell");
        fs::write(bossctl.home().join("shell.tar"), archive).expect("the file is writable");
        let fixture = Self { bossctl, cosign, cluster, registry };
        for key in ["ours", "theirs"] {
            fixture.cosign(&format!("generate-key-pair --output-key-prefix {key}")).await;
        }
        fixture
    }

    async fn cosign(&self, line: &str) {
        self.cosign.succeed(&words(line)).await;
    }

    async fn succeed(&self, line: &str) -> String {
        self.bossctl.succeed(&words(line)).await
    }

    async fn refuse(&self, line: &str, reason: &str) {
        let output = self.bossctl.run(&words(line)).await;
        assert!(output.code != 0 && output.stderr.contains(reason), "{line}: {output:?}");
    }

    /// Pushes the same image to a new repository.
    async fn push(&self, repository: &str) -> String {
        let source = format!("docker-archive:{}", self.bossctl.home().join("shell.tar").display());
        self.registry.push(&source, &format!("{repository}:1")).await.expect("the push succeeds")
    }

    async fn push_signed(&self, repository: &str, key: &str, format: &str) -> String {
        let image = self.push(repository).await;
        self.cosign(&format!("sign {OFFLINE} {format} --key {key}.key {image}")).await;
        image
    }

    async fn require(&self, key: &str) {
        let pem = fs::read_to_string(self.cosign.home().join(format!("{key}.pub")));
        let annotation = format!("boss.dev/image-keys={}", pem.expect("the key exists"));
        self.bossctl
            .succeed(&["annotate", "--overwrite", "namespace", "default", &annotation])
            .await;
    }

    async fn create(&self, name: &str, image: &str) {
        let manifest = pod(name, image, "  network: {mode: none}");
        let output = self.bossctl.run_with_input(&["apply", "-f", "-"], &manifest).await;
        assert_eq!(output.code, 0, "{output:?}");
    }

    async fn assert_runs(&self, name: &str, image: &str) {
        self.create(name, image).await;
        self.cluster.wait_for_phase(name, "Running").await;
    }

    async fn assert_waits(&self, name: &str, image: &str, reason: &str) {
        self.create(name, image).await;
        wait_for_waiting_reason(&self.cluster, name, "ImagePullBackOff", reason).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_images_that_a_key_of_the_namespace_has_signed_run() {
    if !binaries::has_tool(COSIGN) {
        return boss_base::skip::missing("cosign is not installed: run `make deps`");
    }
    let test = Fixture::start().await;
    let classic = test.push_signed("classic", "ours", CLASSIC).await;
    let bundle = test.push_signed("bundle", "ours", BUNDLE).await;
    let unsigned = test.push("unsigned").await;
    test.assert_runs("earlier", &unsigned).await;
    test.refuse("annotate namespace default boss.dev/image-keys=cosign.pub", "public key").await;
    test.require("ours").await;

    test.assert_runs("classic", &classic).await;
    test.assert_runs("bundle", &bundle).await;
    test.assert_waits("cached", &unsigned, "has no signature").await;
    for (name, volume) in [("signed-volume", &classic), ("unsigned-volume", &unsigned)] {
        let manifest = super::fixture::pod_with_volume(name, volume, "IfNotPresent", "")
            .replace("localhost/shell", &bundle);
        assert_eq!(test.bossctl.run_with_input(&["apply", "-f", "-"], &manifest).await.code, 0);
    }
    test.cluster.wait_for_phase("signed-volume", "Running").await;
    wait_for_waiting_reason(
        &test.cluster,
        "unsigned-volume",
        "ImagePullBackOff",
        "has no signature",
    )
    .await;
    test.succeed("fork bundle").await;
    test.refuse("fork earlier", REQUIRED).await;

    // What the node has verified holds only for that key.
    test.require("theirs").await;
    test.assert_waits("revoked", &bundle, "has no valid signature").await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_tenant_can_neither_remove_the_keys_nor_pose_as_a_build_step() {
        let test = Fixture::start().await;
        let file = test.cosign.home().join("ours.pub");
        let pem = fs::read_to_string(&file).expect("the key exists").replace('\n', "\r\n");
        fs::write(file, format!("\u{feff}{pem}")).expect("the file is writable");
        test.require("ours").await;
        let binding = "apiVersion: boss.dev/v1\nkind: RoleBinding\nmetadata: {name: tenant}\n\
                       roleRef: {kind: ClusterRole, name: admin}\nsubjects: [{kind: User, name: ann}]";
        assert_eq!(test.bossctl.run_with_input(&["apply", "-f", "-"], binding).await.code, 0);
        let key = boss_proto::key::Key::cluster(boss_proto::kind::Kind::Namespace, "default");
        let patch = serde_json::json!({"metadata": {"annotations": null}});
        let tenant = test.cluster.user_client("ann", 1);
        let refused = tenant.patch(&key, &patch, &Default::default()).await;
        assert!(matches!(refused, Err(boss_client::Error::Forbidden(_))), "{refused:?}");

        let step = "annotations: {boss.dev/build-step: x}}, spec: {containers: [{name: main, image: snapshot.boss.dev/built}]}";
        let process = "spec: {sandboxClass: process, containers: [{name: main, command: [sleep]}]}";
        for (file, fields) in [
            ("process", format!("kind: Pod, metadata: {{name: process}}, {process}")),
            ("pod", format!("kind: Pod, metadata: {{name: step, {step}")),
            (
                "pool",
                format!(
                    "kind: SandboxPool, metadata: {{name: steps}}, spec: {{template: {{metadata: {{{step}}}}}"
                ),
            ),
        ] {
            let manifest = format!("---\n{{apiVersion: boss.dev/v1, {fields}}}");
            fs::write(test.bossctl.home().join(file), manifest).expect("the file is writable");
        }
        test.refuse("apply -f process", REQUIRED).await;
        test.refuse("apply -f pod", "build controller only").await;
        test.succeed("apply -f pool").await;
        test.refuse("run -d --pool steps", "build controller only").await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_signature_covers_one_digest_and_an_attestation_is_no_signature() {
        let test = Fixture::start().await;
        let attested = test.push("attested").await;
        fs::write(test.cosign.home().join("report"), "{}").expect("the file is writable");
        test.cosign(&format!("attest {OFFLINE} --key ours.key --predicate report {attested}"))
            .await;
        test.assert_runs("source", &attested).await;
        test.succeed("snapshot create source changed").await;
        test.require("ours").await;
        test.assert_waits("attested", &attested, "has no valid signature").await;

        for (name, format, suffix) in [("classic", CLASSIC, ".sig"), ("bundle", BUNDLE, "")] {
            let image = test.push_signed(name, "theirs", format).await;
            test.assert_waits(name, &image, "has no valid signature").await;
            test.cosign(&format!("sign {OFFLINE} {format} --key ours.key {image}")).await;
            test.cluster.wait_for_phase(name, "Running").await;

            // Copy the signatures to another image of the repository.
            let other = format!("{image}-other");
            test.succeed(&format!("snapshot push changed {other}")).await;
            let skopeo = Bossctl::of(&test.cluster).with_program("skopeo".into(), Vec::new());
            let mut tags = Vec::new();
            for reference in [&image, &other] {
                let inspect = "inspect --tls-verify=false --format {{.Digest}} docker://";
                let digest = skopeo.succeed(&words(&format!("{inspect}{reference}"))).await;
                let tag = digest.trim().replace(':', "-");
                tags.push(format!("docker://{}/{name}:{tag}{suffix}", test.registry.name()));
            }
            let copy = "copy --all --src-tls-verify=false --dest-tls-verify=false";
            skopeo.succeed(&words(&format!("{copy} {}", tags.join(" ")))).await;
            test.assert_waits(&format!("{name}-other"), &other, "has no valid signature").await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn pools_builds_snapshots_and_debug_containers_need_signatures_too() {
        let test = Fixture::start().await;
        let signed = test.push_signed("signed", "ours", BUNDLE).await;
        let unsigned = test.push("unsigned").await;
        let context = test.bossctl.home().join("context");
        fs::create_dir(&context).expect("the directory can be created");
        fs::write(context.join("Dockerfile"), "ARG BASE\nFROM $BASE\nRUN echo >/built\n")
            .expect("the file is writable");
        let build = |base: &str| {
            format!("build --network none -t {signed} --build-arg BASE={base} context")
        };
        test.succeed(&build(&unsigned)).await;
        test.assert_runs("earlier", &unsigned).await;
        test.succeed("snapshot create earlier unverified").await;
        test.succeed(&format!("create pool warm --image {unsigned} --size 1 -- sleep 600")).await;
        test.succeed("wait pool/warm --for condition=Ready").await;
        test.require("ours").await;

        test.refuse("run --rm --pool warm true", REQUIRED).await;
        test.refuse(&build(&unsigned), REQUIRED).await;
        test.refuse(&build("snapshot.boss.dev/unverified"), REQUIRED).await;
        test.succeed(&build(&signed)).await;
        test.assert_runs("signed", &signed).await;
        test.succeed("exec signed -- busybox test ! -e /built").await;
        test.refuse("snapshot restore signed unverified", REQUIRED).await;
        test.succeed("snapshot create signed verified").await;
        test.succeed("snapshot restore signed verified").await;
        // Admission cannot check a snapshot that does not exist yet.
        test.create("early", "snapshot.boss.dev/late").await;
        test.succeed("snapshot create earlier late").await;
        wait_for_waiting_reason(&test.cluster, "early", "ImagePullBackOff", REQUIRED).await;

        let clients = Clients::for_cluster(&test.cluster).await;
        let refused = clients.kubectl.run(&["debug", "earlier", "--image", &unsigned]).await;
        assert!(refused.stderr.contains(REQUIRED), "{refused:?}");
        clients.kubectl(&format!("debug signed --image {unsigned} -- true")).await;
        let is_waiting = |pod: &boss_proto::v1::Pod| {
            let status = format!("{:?}", pod.status);
            boss_chaos_tests::wait::holds(status.contains("has no signature"), status)
        };
        test.cluster.wait_for_pod("signed", "refuses the debug image", is_waiting).await;
    }
}
