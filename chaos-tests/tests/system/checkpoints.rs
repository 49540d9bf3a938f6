//! Tests what a container's checkpoint contains, and what happens if one cannot be written or read.
#![expect(clippy::unwrap_used, reason = "its helpers are part of the tests")]

mod long;
mod repairs;

use std::{fs, path::PathBuf};

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec, WAIT_TIMEOUT},
    moves::{counter, read, running_copies, wait_for_hibernation},
    net, requirements,
    snapshots::shell,
};
use boss_client::Sandbox;
use boss_proto::hibernation;

use crate::{
    hibernation::{assert_continues, assert_fails, cluster, event, start},
    snapshots::apply,
};

/// A server with a user namespace, seccomp, limits and an init container, and state in its volumes.
const RESTRICTED: &str = "kind: Pod
metadata: {name: restricted}
spec:
  hostUsers: false
  network: {mode: nat}
  terminationGracePeriodSeconds: 0
  volumes: [{name: disk, emptyDir: {}}, {name: memory, emptyDir: {medium: Memory}}]
  initContainers:
  - name: setup
    image: localhost/shell
    imagePullPolicy: Never
    command: [sh, -c, 'test -e /disk/setup || echo once > /disk/setup']
    volumeMounts: [{name: disk, mountPath: /disk}]
  containers:
  - name: main
    image: localhost/shell
    imagePullPolicy: Never
    command: [sh, -c, 'echo started; exec busybox httpd -f -p 8080 -h /memory']
    securityContext: {runAsUser: 1000, readOnlyRootFilesystem: true, seccompProfile: {type: RuntimeDefault}}
    resources: {limits: {memory: 64Mi, cpu: 500m}}
    readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
    volumeMounts: [{name: disk, mountPath: /disk}, {name: memory, mountPath: /memory}]
";
/// A shell that keeps files of two versions of a ConfigMap and of a claim open.
const READER: [&str; 3] = [
    "kind: ConfigMap\nmetadata: {name: settings}\ndata: {key: first}",
    "kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}",
    "kind: Pod
metadata: {name: reader}
spec:
  terminationGracePeriodSeconds: 0
  volumes: [{name: settings, configMap: {name: settings}}, {name: data, persistentVolumeClaim: {claimName: data}}]
  containers:
  - name: main
    image: localhost/shell
    imagePullPolicy: Never
    command:
    - sh
    - -c
    - |
      exec 3< /settings/key 4<> /data/database; echo $$$$ > /opened
      until busybox grep -q second /settings/key; do sleep 0.05; done
      exec 5< /settings/key; echo > /reopened
      until test -e /close; do sleep 0.05; done
      exec 4>&-; echo > /closed; sleep 600
    volumeMounts:
    - {name: settings, mountPath: /settings}
    - {name: settings, mountPath: /single, subPath: key}
    - {name: data, mountPath: /data}",
];
/// Prints what must be the same after a restore.
const DESCRIBE: &str = "busybox grep -E '^(Uid|CapBnd|Seccomp|NoNewPrivs):' /proc/self/status
    cat /sys/fs/cgroup/memory.max 2> /dev/null || cat /sys/fs/cgroup/memory/memory.limit_in_bytes
    (true > /file) 2> /dev/null || echo read-only
    busybox stat -c '%u %a' /memory/page; cat /disk/setup /disk/note /dev/shm/note
    busybox wget -qO- http://$(hostname -i):8080/page";

/// Runs `test` on a cluster with CRIU, in its own network namespace.
pub(crate) fn on_cluster(
    nodes: usize,
    prepare: fn(&mut Cluster),
    test: impl AsyncFnOnce(Cluster) + Send,
) {
    if !requirements::are_met(&[]) {
        return;
    }
    let placement = Placement::Isolated(Isolation::default());
    let spec = Spec { servers: 1, nodes, placement, ..Spec::default() };
    let run = async move || {
        if let Some(cluster) = cluster(spec, prepare).await {
            test(cluster).await;
        }
    };
    net::in_new_namespaces(run).expect("root can create a network namespace");
}

async fn restart_agent(cluster: &mut Cluster) {
    cluster.kill_node(0);
    cluster.start_node(0);
    cluster.wait_for_node(0).await;
    wait_for_hibernation(cluster, 1).await;
}

/// Returns the directory of the checkpoint of a pod on the first node.
async fn checkpoint_of(cluster: &Cluster, sandbox: &Sandbox) -> PathBuf {
    let uid = sandbox.pod().await.unwrap().metadata.unwrap().uid;
    cluster.node_state_dir(0).join("sandboxes").join(uid).join("checkpoint")
}

/// Sends a line to the terminal `shell`, which must then exit, and returns its output.
async fn type_last_line(bossctl: &Bossctl, pod: &str, line: &str) -> String {
    let sent = bossctl.run_with_input(&["command", "input", pod, "shell"], line).await;
    assert_eq!(sent.code, 0, "{sent:?}");
    bossctl.succeed(&["command", "follow", pod, "shell"]).await
}

#[test]
fn a_checkpoint_keeps_terminals_sockets_and_limits_or_says_what_is_lost() {
    on_cluster(
        1,
        |_| (),
        async |mut cluster: Cluster| {
            a_restricted_container_continues_and_so_does_its_fork(&mut cluster).await;
            tokio::join!(
                Box::pin(a_damaged_checkpoint_is_kept_and_a_lost_one_is_reported(&cluster)),
                Box::pin(a_container_that_cannot_be_saved_keeps_running(&cluster)),
                Box::pin(open_files_survive_changes_of_their_volumes(&cluster)),
            );
        },
    );
}

async fn a_restricted_container_continues_and_so_does_its_fork(cluster: &mut Cluster) {
    let bossctl = Bossctl::of(cluster);
    apply(&bossctl, &[RESTRICTED]).await;
    let source = Sandbox::named(&cluster.client(1), "default", "restricted");
    source.wait_ready(WAIT_TIMEOUT).await.unwrap();
    let write = "echo page > /memory/page; echo disk > /disk/note; echo shared > /dev/shm/note";
    shell(&source, write).await.unwrap();
    let before = shell(&source, DESCRIBE).await.unwrap();
    assert!(before.contains("Seccomp:\t2\n67108864\nread-only\n1000 644\nonce\n"), "{before}");
    bossctl.succeed(&["command", "run", "-dit", "--id", "shell", "restricted", "--", "sh"]).await;
    let typed = "word=remembered; echo > /disk/typed\n";
    bossctl.run_with_input(&["command", "input", "restricted", "shell"], typed).await;
    shell(&source, "until test -e /disk/typed; do sleep 0.02; done").await.unwrap();

    source.hibernate(None).await.unwrap();
    restart_agent(cluster).await;
    assert!(hibernation::is_hibernated(&source.pod().await.unwrap()));
    assert_eq!(shell(&source, DESCRIBE).await.unwrap(), before);
    assert_eq!(bossctl.succeed(&["logs", "restricted"]).await, "started\n");
    let status = source.wait_ready(WAIT_TIMEOUT).await.unwrap().status.unwrap();
    assert_eq!(status.container_statuses[0].restart_count, 0);

    // A new agent must adopt the restored processes like any others.
    restart_agent(cluster).await;
    let fork = bossctl.succeed(&["fork", "restricted", "--memory"]).await;
    for name in [fork.trim(), "restricted"] {
        let sandbox = Sandbox::named(&cluster.client(1), "default", name);
        assert_eq!(shell(&sandbox, DESCRIBE).await.unwrap(), before);
        let output = type_last_line(&bossctl, name, "echo $word-$(hostname); exit\n").await;
        assert!(output.contains(&format!("remembered-{name}")), "{output}");
    }
}

async fn a_damaged_checkpoint_is_kept_and_a_lost_one_is_reported(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    let mut pod = counter("damaged");
    "Always".clone_into(&mut pod.spec.get_or_insert_default().restart_policy);
    let sandbox = start(&cluster.client(1), pod.clone()).await;
    let first = read(&sandbox).await.unwrap();
    sandbox.hibernate(None).await.unwrap();
    let checkpoint = checkpoint_of(cluster, &sandbox).await;
    let (image, aside) = (checkpoint.join("pstree.img"), cluster.dir().join("pstree.img"));
    fs::rename(&image, &aside).unwrap();
    assert_fails(&bossctl, "resume damaged", "cannot restore the processes").await;
    assert_eq!(running_copies(&pod), 0);
    fs::rename(&aside, &image).unwrap();
    // This resets the back-off of the restore.
    sandbox.hibernate(None).await.unwrap();
    assert_continues(&sandbox, &first).await;

    sandbox.hibernate(None).await.unwrap();
    fs::remove_dir_all(checkpoint).unwrap();
    shell(&sandbox, "test -s /journal").await.expect("the files are kept");
    assert!(event(cluster, "damaged", "ProcessesLost").await.contains("saved memory"));
}

async fn a_container_that_cannot_be_saved_keeps_running(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    let mut pod = counter("plain");
    pod.spec.get_or_insert_default().containers[0].init = Some(false);
    let sandbox = start(&cluster.client(1), pod).await;
    let first = read(&sandbox).await.unwrap();
    // Without an init, a command is a child of the monitor, and CRIU would leave it out.
    bossctl.succeed(&["command", "run", "-di", "--id", "outside", "plain", "--", "cat"]).await;
    for line in ["suspend --hibernate plain", "snapshot create plain saved --memory"] {
        assert_fails(&bossctl, line, "process \"cat\" does not descend").await;
    }
    bossctl.succeed(&["command", "follow", "-i", "plain", "outside"]).await;
    sandbox.hibernate(None).await.unwrap();
    assert_continues(&sandbox, &first).await;
}

async fn open_files_survive_changes_of_their_volumes(cluster: &Cluster) {
    let bossctl = Bossctl::of(cluster);
    apply(&bossctl, &READER).await;
    let reader = Sandbox::named(&cluster.client(1), "default", "reader");
    reader.wait_ready(WAIT_TIMEOUT).await.unwrap();
    let wait_for = async |file| {
        shell(&reader, &format!("until test -e {file}; do sleep 0.02; done")).await.unwrap();
    };
    let update = async |value| {
        let patch = format!(r#"{{"data": {{"key": "{value}"}}}}"#);
        bossctl.succeed(&["patch", "configmap", "settings", "-p", &patch]).await;
    };
    wait_for("/opened").await;
    update("second").await;
    wait_for("/reopened").await;
    reader.hibernate(None).await.unwrap();
    update("third").await;
    let read_both = "cat /proc/$(cat /opened)/fd/3 /single";
    assert!(shell(&reader, read_both).await.unwrap().starts_with("first"));

    assert_fails(&bossctl, "fork reader --memory", "\"/data/database\" open for writing").await;
    shell(&reader, "echo > /close").await.unwrap();
    wait_for("/closed").await;
    let fork = bossctl.succeed(&["fork", "reader", "--memory"]).await;
    let fork = Sandbox::named(&cluster.client(1), "default", fork.trim());
    assert_eq!(shell(&fork, read_both).await.unwrap(), "firstthird");
}
