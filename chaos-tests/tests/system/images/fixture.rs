//! A cluster with the shell image and a registry of small images.

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    registry::{Registry, RegistryAuth},
    vms, wait,
};
use bossctl_bootstrap::dev::shell_image;

pub(super) struct Fixture {
    pub(super) bossctl: Bossctl,
    pub(super) cluster: Cluster,
    pub(super) registry: Registry,
}

impl Fixture {
    /// Starts the cluster. `config` is added to the configuration of each node.
    pub(super) async fn start(nodes: usize, auth: RegistryAuth, config: &str) -> Self {
        let cluster = Cluster::prepare(Spec { nodes, ..Spec::default() });
        Self::bring_up(cluster, auth, config).await
    }

    /// Like [`Self::start`], for a cluster that the caller has prepared.
    pub(super) async fn bring_up(cluster: Cluster, auth: RegistryAuth, config: &str) -> Self {
        let registry = Registry::start(auth).await.expect("the registry starts");
        cluster.configure_nodes(config);
        registry.configure_nodes(&cluster).expect("the nodes have a configuration");
        shell_image::preload(cluster.layout()).expect("this machine has a shell");
        let cluster = cluster.bring_up().await;
        Self { bossctl: Bossctl::of(&cluster), cluster, registry }
    }

    /// Pushes an image of about 700 KiB whose program `bin/tool` prints `text`. Its second layer
    /// deletes the file `old`.
    pub(super) async fn push(&self, name: &str, text: &str) -> String {
        let dir = self.registry.dir();
        let script = format!(
            "mkdir -p bin; printf '#!/bin/sh\\necho {text}\\n' >bin/tool; chmod 755 bin bin/tool
             head -c 700000 /dev/urandom >old; touch .wh.old
             tar -cf 1.tar bin old; tar -cf 2.tar .wh.old"
        );
        vms::run_script(dir, &script, &[]).await;
        let source = format!("tarball:{0}/1.tar:{0}/2.tar", dir.display());
        self.registry.push(&source, name).await.expect("the push succeeds")
    }

    pub(super) async fn apply(&self, manifest: &str) {
        let output = self.bossctl.run_with_input(&["apply", "-f", "-"], manifest).await;
        assert_eq!(output.code, 0, "{output:?}");
    }

    pub(super) async fn succeed(&self, line: &str) -> String {
        self.bossctl.succeed(&line.split(' ').collect::<Vec<_>>()).await
    }

    pub(super) async fn refuse(&self, line: &str, input: &str, reason: &str) {
        let output = self.bossctl.run_with_input(&line.split(' ').collect::<Vec<_>>(), input).await;
        assert!(output.code != 0 && output.stderr.contains(reason), "{line}: {output:?}");
    }

    /// Runs a script in the pod as soon as that runs.
    pub(super) async fn sh(&self, pod: &str, script: &str) -> String {
        self.cluster.wait_for_phase(pod, "Running").await;
        self.bossctl.succeed(&["exec", pod, "--", "sh", "-c", script]).await
    }

    pub(super) async fn wait_for_output(&self, line: &str, text: &str) {
        let is_printed = async || {
            let output = self.succeed(line).await;
            wait::holds(output.contains(text), output)
        };
        self.cluster.wait(text, is_printed).await;
    }

    /// Waits until the node has, or does not have, the image.
    pub(super) async fn wait_for_image(&self, node: &str, image: &str, is_present: bool) {
        let poll = async || {
            let output = self.bossctl.run(&["image", "ls", "--node", node]).await;
            let is_met = output.code == 0 && output.stdout.contains(image) == is_present;
            wait::holds(is_met, format!("{output:?}"))
        };
        self.cluster.wait(format!("{node} has {image}: {is_present}"), poll).await;
    }
}

/// Returns a pod that mounts an image at `/tools`. `extra_spec` is one line of its spec.
pub(super) fn pod_with_volume(name: &str, image: &str, policy: &str, extra_spec: &str) -> String {
    format!(
        "apiVersion: v1
kind: Pod
metadata: {{name: {name}}}
spec:
  {extra_spec}
  network: {{mode: none}}
  terminationGracePeriodSeconds: 0
  volumes: [{{name: tools, image: {{reference: '{image}', pullPolicy: {policy}}}}}]
  containers:
  - name: main
    image: localhost/shell
    imagePullPolicy: Never
    init: true
    command: [sleep, '600']
    volumeMounts: [{{name: tools, mountPath: /tools}}, {{name: tools, mountPath: /part, subPath: bin}}]
"
    )
}
