//! Tests checkpoints of a Python program and of microVMs, and checkpoints on a full disk.

use boss_chaos_tests::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Spec, WAIT_TIMEOUT},
    inspect,
    moves::{counter, read},
    proc, process,
    snapshots::shell,
    vms, wait,
};
use boss_client::Sandbox;
use boss_proto::v1;
use nix::sys::signal::Signal;

use super::{on_cluster, restart_agent};
use crate::hibernation::{assert_continues, assert_fails, start};

/// Prints the response of the workload, once it listens.
const REQUEST: &str = "import socket, time, urllib.request
while True:
    try: print(urllib.request.urlopen(f'http://{socket.gethostname()}:8080').read().decode()); break
    except OSError: time.sleep(0.05)";
/// Stays in `vfork` for two seconds, because the child opens a pipe before it calls `execve`.
const SLOW_SPAWN: &str = "import os
os.mkfifo('/pipe'); os.system('(sleep 2; echo > /pipe) &')
os.posix_spawn('/bin/sh', ['sh', '-c', 'read line'], {}, file_actions=[(os.POSIX_SPAWN_OPEN, 0, '/pipe', os.O_RDONLY, 0)])";
/// Keeps a POSIX message queue open, which CRIU cannot save.
const UNSUPPORTED: &str = "import ctypes, time
assert ctypes.CDLL(None).mq_open(b'/queue', 66, 0o600, None) > 0
print('open', flush=True); time.sleep(600)";

#[test]
fn a_python_program_keeps_its_state_through_hibernation_a_move_and_a_fork() {
    on_cluster(
        2,
        |_| (),
        async |cluster: Cluster| {
            let bossctl = Bossctl::of(&cluster);
            let image = binaries::find_tool("tools/python.tar").display().to_string();
            bossctl.succeed(&["--timeout", "5m", "image", "import", &image]).await;
            let workload = include_str!("workload.py");
            let run =
                ["run", "-d", "--name", "agent", "localhost/python", "python3", "-c", workload];
            bossctl.succeed(&run).await;
            let request =
                async |pod| bossctl.succeed(&["exec", pod, "--", "python3", "-c", REQUEST]).await;
            assert_eq!(request("agent").await, "1\n");
            let start_and_wait_for = async |program, path| {
                let command = ["command", "run", "-d", "agent", "--", "python3", "-c", program];
                bossctl.succeed(&command).await;
                let script = format!("until test -e {path}; do sleep 0.02; done");
                bossctl.succeed(&["exec", "agent", "--", "sh", "-c", &script]).await;
            };
            start_and_wait_for(SLOW_SPAWN, "/pipe").await;
            bossctl.succeed(&["suspend", "--hibernate", "agent"]).await;
            assert_eq!(request("agent").await, "2\n");
            bossctl.succeed(&["move", "agent"]).await;
            assert_eq!(request("agent").await, "3\n");
            let fork = bossctl.succeed(&["fork", "agent", "--memory"]).await;
            assert_eq!([request(fork.trim()).await, request("agent").await], ["4\n", "4\n"]);

            start_and_wait_for(UNSUPPORTED, "/dev/mqueue/queue").await;
            for line in ["suspend --hibernate agent", "move agent", "fork agent --memory"] {
                assert_fails(&bossctl, line, "cannot save the processes").await;
            }
            assert_eq!(request("agent").await, "5\n");
        },
    );
}

#[test]
fn a_full_disk_leaves_the_container_running() {
    on_cluster(
        1,
        |_| (),
        async |mut cluster: Cluster| {
            let pods = cluster.node_state_dir(0).join("sandboxes");
            cluster.kill_node(0);
            let mount = "mkdir -p $0; mount -t tmpfs -o size=16m,mode=700 none $0";
            vms::run_script(cluster.dir(), mount, &[&pods]).await;
            cluster.start_node(0);
            cluster.wait_for_node(0).await;
            let sandbox = start(&cluster.client(1), counter("large")).await;
            let first = read(&sandbox).await.unwrap();
            shell(&sandbox, "busybox head -c 30000000 /dev/urandom > /dev/shm/data").await.unwrap();
            assert_fails(&Bossctl::of(&cluster), "suspend --hibernate large", "space").await;
            assert_continues(&sandbox, &first).await;

            shell(&sandbox, "busybox rm /dev/shm/data").await.unwrap();
            sandbox.hibernate(None).await.unwrap();
            assert_continues(&sandbox, &first).await;
            sandbox.remove(Some(0)).await.unwrap();
            cluster.wait_until_deleted::<v1::Pod>("default", "large").await;
            cluster.kill_node(0);
            vms::run_script(cluster.dir(), "umount --lazy $0", &[&pods]).await;
        },
    );
}

#[test]
fn a_microvm_hibernates_moves_and_survives_a_reboot_while_suspended() {
    if !vms::can_run() {
        return;
    }
    let configure = |cluster: &mut Cluster| {
        cluster.configure_nodes("[providers.microvm]\naccelerator = 'emulation'\nmemory_mib = 256");
    };
    on_cluster(2, configure, async |mut cluster: Cluster| {
        let bossctl = Bossctl::of(&cluster);
        vms::wait_for_provider(&cluster, "microvm", |provider| provider.healthy).await;
        let mut pod = counter("guest");
        let spec = pod.spec.get_or_insert_default();
        "microvm".clone_into(&mut spec.sandbox_class);
        spec.network = None;
        bossctl.succeed(&["cordon", cluster.node_name(1)]).await;
        let guest = Sandbox::create(&cluster.client(1), pod).await.unwrap();
        guest.wait_ready(2 * WAIT_TIMEOUT).await.unwrap();
        bossctl.succeed(&["uncordon", cluster.node_name(1)]).await;
        let job = ["command", "run", "-di", "--id", "job", "guest", "--", "sh", "-c"];
        bossctl.succeed(&[&job[..], &["read word; echo got $word"]].concat()).await;
        let first = read(&guest).await.unwrap();
        guest.hibernate(None).await.unwrap();
        let second = assert_continues(&guest, &first).await;

        guest.suspend().await.unwrap();
        kill_sandbox_and_agent(&mut cluster, &guest).await;
        restart_agent(&mut cluster).await;
        bossctl.succeed(&["--timeout", "2m", "resume", "guest"]).await;
        let third = assert_continues(&guest, &second).await;

        guest.move_to(Some(cluster.node_name(1))).await.unwrap();
        assert_continues(&guest, &third).await;
        let address = guest.pod().await.unwrap().status.unwrap().pod_ip;
        let link = shell(&guest, "busybox ip -4 -o address show eth0").await.unwrap();
        assert!(link.contains(&address), "{link}");
        let job = bossctl.run_with_input(&["command", "follow", "-i", "guest", "job"], "it").await;
        assert_eq!((job.code, &*job.stdout), (0, "got it\n"), "{job:?}");
    });
}

/// Ends the first node's agent and every process of a sandbox, as a power cut does.
async fn kill_sandbox_and_agent(cluster: &mut Cluster, sandbox: &Sandbox) {
    let shim = inspect::process_of(&sandbox.pod().await.unwrap()).expect("the shim is running");
    let monitor = proc::Stat::read(shim.pid).unwrap().parent;
    assert!(proc::command_line(monitor).contains(cluster.dir().to_str().unwrap()));
    cluster.kill_node(0);
    let processes = proc::descendants(&[monitor]).into_iter().map(|stat| stat.id);
    let all: Vec<_> = proc::ProcessId::from_pid(monitor).into_iter().chain(processes).collect();
    for id in &all {
        process::kill_process(*id, Signal::SIGKILL);
    }
    let have_ended = async || wait::holds(!all.iter().any(|id| id.is_alive()), "some are running");
    cluster.wait("the sandbox's processes have ended", have_ended).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_container_hibernates_before_its_init_has_had_any_cpu_time() {
    let spec = Spec { servers: 1, nodes: 1, ..Spec::default() };
    let Some(cluster) = crate::hibernation::cluster(spec, |_| ()).await else { return };
    let bossctl = Bossctl::of(&cluster);
    // The setup of a container uses up this CPU limit, so most inits are throttled when they start.
    let image = bossctl_bootstrap::dev::shell_image::NAME;
    let run = format!("run -d --network none --cpus 0.01 {image} sleep 2147483647");
    let hibernate_and_wake = async |_| {
        let name = bossctl.succeed(&run.split(' ').collect::<Vec<_>>()).await;
        Sandbox::named(&cluster.client(1), "default", name.trim()).hibernate(None).await.unwrap();
        assert_eq!(bossctl.succeed(&["exec", name.trim(), "--", "echo", "awake"]).await, "awake\n");
    };
    futures_util::future::join_all((0..8).map(hibernate_and_wake)).await;
}
