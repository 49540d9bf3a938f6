//! Tests the state that CRIU alone would save but not restore: it is repaired, or refused in time.

mod long;

use boss_chaos_tests::{
    bossctl_run::Bossctl,
    cluster::{Cluster, WAIT_TIMEOUT},
    snapshots::shell,
};
use boss_client::Sandbox;

use super::on_cluster;
use crate::snapshots::apply;

/// Sleeps in one call, in a directory that is then replaced.
const SLEEPER: &str = "kind: Pod
metadata: {name: sleeper}
spec:
  restartPolicy: Never
  network: {mode: nat}
  terminationGracePeriodSeconds: 0
  volumes: [{name: memory, emptyDir: {medium: Memory}}]
  containers:
  - name: main
    image: localhost/shell
    imagePullPolicy: Never
    init: true
    command: [sh, -c, 'busybox mkdir /build; cd /build; echo > /entered; exec busybox usleep 900000000']
    resources: {limits: {memory: 64Mi}}
    volumeMounts: [{name: memory, mountPath: /memory}]
";
const FILE_BYTES: u64 = 16 << 20;
/// Prints how many bytes of files in memory count toward the container.
const SHARED_BYTES: &str = "cd /sys/fs/cgroup; cd memory 2> /dev/null || true
    busybox sed -n 's/^shmem //p' memory.stat";

#[test]
fn a_sleeping_process_in_a_replaced_directory_is_restored_with_its_files_in_memory() {
    on_cluster(
        1,
        |_| (),
        async |cluster: Cluster| {
            let bossctl = Bossctl::of(&cluster);
            apply(&bossctl, &[SLEEPER]).await;
            let source = Sandbox::named(&cluster.client(1), "default", "sleeper");
            source.wait_ready(WAIT_TIMEOUT).await.unwrap();
            let prepare = format!(
                "until test -e /entered; do sleep 0.02; done
                busybox rmdir /build; busybox mkdir /build; echo new > /build/page
                busybox head -c {FILE_BYTES} /dev/zero | busybox tr '\\0' x > /memory/file
                ! busybox grep -qs 1 /proc/sys/net/mptcp/enabled"
            );
            shell(&source, &prepare).await.unwrap();
            // After this, the sleep continues in `restart_syscall`.
            source.suspend().await.unwrap();
            bossctl.succeed(&["resume", "sleeper"]).await;

            let fork = bossctl.succeed(&["fork", "sleeper", "--memory"]).await;
            source.hibernate(None).await.unwrap();
            for name in ["sleeper", fork.trim()] {
                let sandbox = Sandbox::named(&cluster.client(1), "default", name);
                let sleeps = "busybox ps | busybox grep -q '[u]sleep'; cat /build/page";
                assert_eq!(shell(&sandbox, sleeps).await.unwrap(), "new\n");
                let counted = shell(&sandbox, SHARED_BYTES).await.unwrap();
                assert!(counted.trim().parse::<u64>().unwrap() > FILE_BYTES / 2, "{counted}");
            }
        },
    );
}
