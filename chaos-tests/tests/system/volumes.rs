//! Tests pod volumes: a pod waits for missing sources, its files follow updates even across an
//! agent kill, and nothing is left after deletion.

use std::{fs, path::PathBuf};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec},
    inspect, manifests, wait,
};
use boss_proto::v1;
use bossctl_bootstrap::dev::shell_image;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use crate::{containers, secrets::files_with};

const CANARY: &str = "canary-7c31a9-in-a-volume";

/// A pod that records each run in its emptyDir volumes, and mounts ConfigMap, Secret and downward
/// API volumes.
const POD: &str = "
apiVersion: boss.dev/v1
kind: Pod
metadata: {name: keeper, labels: {app: one}}
spec:
  sandboxClass: container
  restartPolicy: Always
  terminationGracePeriodSeconds: 1
  volumes:
    - {name: conf, configMap: {name: conf}}
    - {name: keys, secret: {secretName: keys, defaultMode: 0400}}
    - {name: pod, downwardAPI: {items: [{path: labels, fieldRef: {fieldPath: metadata.labels}}]}}
    - {name: disk, emptyDir: {sizeLimit: 64Mi}}
    - {name: memory, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
  containers:
    - name: main
      image: localhost/shell
      imagePullPolicy: Never
      command: [sh, -c, 'echo run >> /disk/runs; echo run >> /memory/runs; exec sleep 600']
      volumeMounts:
        - {name: conf, mountPath: /conf}
        - {name: conf, mountPath: /once, subPath: text}
        - {name: keys, mountPath: /keys}
        - {name: pod, mountPath: /pod}
        - {name: pod, mountPath: /conf/in/pod}
        - {name: keys, mountPath: /conf/key, subPath: key}
        - {name: disk, mountPath: /disk, subPath: a/b}
        - {name: memory, mountPath: /memory}
";

fn config_map(text: &str) -> v1::ConfigMap {
    let data = [("text".to_owned(), text.to_owned())].into();
    v1::ConfigMap { metadata: Some(manifests::metadata("conf")), data, ..Default::default() }
}

async fn wait_for_missing(cluster: &Cluster, message: &str) {
    cluster
        .wait_for_pod("keeper", "reports the missing object", |pod| {
            let status = pod.status.clone().unwrap_or_default();
            let is_reported = status.reason == "ConfigMissing" && status.message.contains(message);
            wait::holds(is_reported, format!("{status:?}"))
        })
        .await;
}

/// Returns the node's volume directories, on disk and in memory.
fn volume_dirs(cluster: &Cluster) -> Vec<PathBuf> {
    let state = cluster.node_state_dir(0);
    let owner =
        fs::read_to_string(state.join("node.json")).expect("the agent has written node.json");
    let owner: serde_json::Value = serde_json::from_str(&owner).expect("the text is valid JSON");
    let name = format!("boss-volumes-{}", owner["id"].as_str().expect("node.json has an ID"));
    let roots = [
        state.join("volumes"),
        PathBuf::from("/run").join(&name),
        PathBuf::from("/dev/shm").join(&name),
    ];
    let entries = roots.iter().filter_map(|root| fs::read_dir(root).ok()).flatten();
    entries.filter_map(|entry| Some(entry.ok()?.path())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_follow_updates_outlive_containers_and_agents_and_are_deleted_with_the_pod() {
    let mut cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let file = cluster.dir().join("keeper.yaml");
    fs::write(&file, POD).expect("the file is writable");
    bossctl.succeed(&["apply", "-f", &file.display().to_string()]).await;
    wait_for_missing(&cluster, "ConfigMap conf does not exist: create it").await;
    cluster.admin().create(config_map("one")).await.expect("the create succeeds");
    wait_for_missing(&cluster, "Secret keys does not exist: create it").await;
    // Reimport the image: a node with a full disk may have pruned it while it was unused.
    let image = cluster.dir().join("shell.tar");
    fs::write(&image, shell_image::build().expect("this machine has a shell"))
        .expect("the file is writable");
    bossctl.succeed(&["image", "import", &image.display().to_string()]).await;
    let data = [("key".to_owned(), CANARY.to_owned())].into();
    let metadata = Some(manifests::metadata("keys"));
    let secret = v1::Secret { metadata, string_data: data, ..Default::default() };
    cluster
        .wait("a sealing key is in use", async || cluster.admin().create(secret.clone()).await)
        .await;
    let pod = cluster.wait_for_phase("keeper", "Running").await;
    let exec = async |command: &str| {
        let output = bossctl.run(&["exec", "keeper", "--", "sh", "-c", command]).await;
        output.stdout.trim().to_owned()
    };
    let expected = format!("oneone{CANARY}app=\"one\"");
    assert_eq!(exec("cat /conf/text /once /keys/key /pod/labels").await, expected);
    assert_eq!(
        files_with(&cluster.node_state_dir(0), CANARY),
        [""; 0],
        "secrets are never written to disk"
    );
    assert_eq!(exec("echo x > /conf/text || echo no").await, "no");

    // Update the ConfigMap while the agent is down. The next agent applies the change.
    cluster.kill_node(0);
    let mut changed: v1::ConfigMap =
        cluster.admin().get("default", "conf").await.expect("the object exists");
    changed.data = config_map("two").data;
    cluster.admin().update(changed).await.expect("the update succeeds");
    // The volume of a deleted Secret keeps its contents and does not block updates of other
    // volumes.
    cluster.admin().delete::<v1::Secret>("default", "keys").await.expect("the delete succeeds");
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    cluster
        .wait("the file matches the ConfigMap", async || {
            let text = exec("cat /conf/text").await;
            wait::holds(text == "two", text)
        })
        .await;
    assert_eq!(exec("cat /once").await, "one", "a subPath mount is not updated");
    let nested = exec("cat /conf/key /conf/in/pod/labels").await;
    assert_eq!(nested, format!("{CANARY}app=\"one\""), "nested mounts survive an update");
    cluster.admin().create(secret).await.expect("the create succeeds");

    // The emptyDir contents survive a container restart.
    let process = inspect::process_of(&pod).expect("the pod has a process");
    kill(Pid::from_raw(process.pid), Signal::SIGKILL).expect("the process can be killed");
    cluster
        .wait("the container has run twice and kept its files", async || {
            let text = exec("cat /disk/runs /memory/runs /once").await;
            wait::holds(text == "run\nrun\nrun\nrun\ntwo", text)
        })
        .await;

    // Delete the pod while the agent is down. The next agent removes its volumes.
    assert!(!volume_dirs(&cluster).is_empty());
    cluster.kill_node(0);
    bossctl.run(&["delete", "pod", "keeper", "--no-wait"]).await;
    cluster.start_node(0);
    cluster.wait_until_deleted::<v1::Pod>("default", "keeper").await;
    assert!(volume_dirs(&cluster).is_empty(), "{:?}", volume_dirs(&cluster));
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_volumes_are_removed_for_a_pod_that_exited_while_its_agent_was_down() {
    // Use a memory-backed volume, because disk-backed volumes are kept for `bossctl start`.
    const ONCE: &str = "
apiVersion: boss.dev/v1
kind: Pod
metadata: {name: once}
spec:
  restartPolicy: Never
  volumes: [{name: data, emptyDir: {medium: Memory}}]
  containers: [{name: main, image: localhost/shell, imagePullPolicy: Never, command: [sleep, '600'], volumeMounts: [{name: data, mountPath: PLACE}]}]
";
    let mut cluster = containers::cluster(Spec { servers: 1, ..Spec::default() }).await;
    let bossctl = Bossctl::of(&cluster);
    let wrong = ONCE.replace("once", "wrong").replace("PLACE", "/etc/hosts");
    let both = format!("{}---{wrong}", ONCE.replace("PLACE", "/data"));
    assert_eq!(bossctl.run_with_input(&["apply", "-f", "-"], &both).await.code, 0);
    let message =
        cluster.wait_for_phase("wrong", "Failed").await.status.unwrap_or_default().message;
    assert!(
        message.contains("the mount path is a file, but the volume is a directory"),
        "{message}"
    );

    let pod = cluster.wait_for_phase("once", "Running").await;
    let process = inspect::process_of(&pod).expect("the pod has a process");
    let uid = pod.metadata.unwrap_or_default().uid;
    let exit = cluster.node_state_dir(0).join("sandboxes").join(uid).join("1").join("exit.json");
    cluster.kill_node(0);
    kill(Pid::from_raw(process.pid), Signal::SIGKILL).expect("the process can be killed");
    cluster.wait("the exit is recorded", async || fs::metadata(&exit)).await;
    cluster.start_node(0);
    cluster.wait_for_phase("once", "Failed").await;
    let is_clean = async || {
        wait::holds(volume_dirs(&cluster).is_empty(), format!("{:?}", volume_dirs(&cluster)))
    };
    cluster.wait("no volume is left", is_clean).await;
}
