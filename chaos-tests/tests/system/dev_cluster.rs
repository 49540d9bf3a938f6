//! Tests the local cluster of `bossctl dev`: starting it, running a pod, and shutting it down.

use std::fs;

use boss_base::{
    clock::{Clock, SystemClock},
    pki,
    tls::PeerCertificate,
};
use boss_chaos_tests::{
    binaries,
    bossctl_run::{Bossctl, RunningCommand},
    cluster::or_fail,
    manifests,
    ports::{self, Port},
    proc,
    process::Exit,
    requirements,
    run_dir::{self, RunDir},
    wait,
};
use boss_proto::limits::NODE_CERTIFICATE_LIFETIME;
use bossctl_bootstrap::{dev::shell_image, provision};
use nix::sys::signal::Signal;

/// The number of ports that `bossctl dev` reserves for each server.
const PORTS_PER_SERVER: u16 = 10;

#[tokio::test(flavor = "multi_thread")]
async fn dev_up_starts_a_working_cluster_and_dev_down_stops_it() {
    let dev = DevCluster::new(3);
    let bossctl = dev.bossctl();
    let example = &manifests::example("process-pod.yaml");
    let mut up = dev.args(&[
        "dev",
        "up",
        "--detach",
        "--servers",
        "3",
        "--nodes",
        "1",
        "--example",
        example,
    ]);
    up.extend(["--base-port".to_owned(), dev.base_port().to_string()]);
    bossctl.succeed(&up).await;
    let pods = bossctl.succeed(&["get", "pods"]).await;
    assert!(pods.contains("sleeper") && pods.contains("Running"), "{pods}");
    let status = bossctl.succeed(&dev.args(&["dev", "status"])).await;
    for name in ["server-1", "server-2", "server-3", "node-1"] {
        assert!(status.contains(name), "{status}");
    }
    let started = dev.processes();
    assert!(
        started.len() >= 5 && started.iter().any(|command| command == "sleep 300"),
        "{started:?}"
    );

    // A second `dev up` does not harm the running cluster.
    let second_up = bossctl.run(&dev.args(&["dev", "up", "--detach"])).await;
    assert!(bossctl.succeed(&["get", "pods"]).await.contains("Running"), "{second_up:?}");

    bossctl.succeed(&dev.args(&["dev", "down"])).await;
    dev.wait_until_stopped().await;

    // A restarted cluster still has its data.
    bossctl.succeed(&dev.args(&["dev", "up", "--detach"])).await;
    let pods = bossctl.succeed(&["get", "pods"]).await;
    assert!(pods.contains("sleeper"), "{pods}");
    bossctl.succeed(&dev.args(&["dev", "down"])).await;
    dev.wait_until_stopped().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_example_runs_again_after_a_restart() {
    let dev = DevCluster::new(1);
    let bossctl = dev.bossctl();
    let (example, port) = (manifests::example("process-pod.yaml"), dev.base_port().to_string());
    let up = ["dev", "up", "--detach", "--servers=1", "--example", &example, "--base-port", &port];
    // At each restart, the pod has the status that it had before the agent stopped it.
    for _ in 0..4 {
        bossctl.succeed(&dev.args(&up)).await;
        assert!(dev.processes().iter().any(|command| command == "sleep 300"));
        bossctl.succeed(&dev.args(&["dev", "down"])).await;
        dev.wait_until_stopped().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_is_imported_right_after_a_restart() {
    if !requirements::is_root() {
        return;
    }
    let dev = DevCluster::new(1);
    let bossctl = dev.bossctl();
    let (archive, port) = (format!("{}.tar", dev.dir()), dev.base_port().to_string());
    fs::write(&archive, shell_image::build().unwrap()).unwrap();
    let up = dev.args(&["dev", "up", "--detach", "--servers=1", "--base-port", &port]);
    // Unlike other calls, an import is not retried.
    for _ in 0..3 {
        bossctl.succeed(&up).await;
        bossctl.succeed(&["image", "import", &archive]).await;
        bossctl.succeed(&dev.args(&["dev", "down"])).await;
        dev.wait_until_stopped().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_pod_after_a_reboot_runs() {
    if !requirements::is_root() {
        return;
    }
    let dev = DevCluster::new(1);
    let earlier_boot = r#"cat /proc/sys/kernel/random/uuid >"$1.boot"
        mount --bind "$1.boot" /proc/sys/kernel/random/boot_id
        "$0" dev up --detach --no-context --servers=1 --dir "$1" --base-port "$2"
        "$0" dev down --dir "$1""#;
    let program = binaries::find("bossctl").unwrap().display().to_string();
    let (dir, port) = (dev.dir(), dev.base_port().to_string());
    let unshare = dev.bossctl().with_program("/usr/bin/unshare".into(), Vec::new());
    unshare.succeed(&["--mount", "sh", "-ec", earlier_boot, &program, &dir, &port]).await;

    let bossctl = dev.bossctl();
    bossctl.succeed(&dev.args(&["dev", "up", "--detach"])).await;
    assert_eq!(bossctl.succeed(&["run", "--class=process", "echo", "ran"]).await, "ran\n");
    bossctl.succeed(&dev.args(&["dev", "down"])).await;
    dev.wait_until_stopped().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_whose_certificates_expired_while_it_was_off_starts_again() {
    let dev = DevCluster::new(1);
    let bossctl = dev.bossctl();
    let port = dev.base_port().to_string();
    bossctl
        .succeed(&dev.args(&["dev", "up", "--detach", "--servers=1", "--base-port", &port]))
        .await;
    bossctl.succeed(&dev.args(&["dev", "down"])).await;
    dev.wait_until_stopped().await;
    dev.expire_certificate("servers/1/tls/server");
    dev.expire_certificate("nodes/node-1/tls/node");

    bossctl.succeed(&dev.args(&["dev", "up", "--detach", "--ready-timeout=30s"])).await;
    assert_eq!(bossctl.succeed(&["run", "--class=process", "echo", "ran"]).await, "ran\n");
    bossctl.succeed(&dev.args(&["dev", "down"])).await;
    dev.wait_until_stopped().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn ctrl_c_stops_a_foreground_cluster() {
    let dev = DevCluster::new(1);
    let bossctl = dev.bossctl();
    let mut up = dev.args(&["dev", "up", "--servers", "1", "--nodes", "1"]);
    up.extend(["--base-port".to_owned(), dev.base_port().to_string()]);
    let running = bossctl.start(&up, None);
    wait_until_supervising(&running).await;
    assert!(bossctl.succeed(&["get", "nodes"]).await.contains("node-1"));
    running.process().signal(Signal::SIGINT);
    let exit = or_fail(running.process().wait(std::time::Duration::from_secs(30)).await);
    assert!(matches!(exit, Exit::Code(0 | 130)), "{exit:?}");
    dev.wait_until_stopped().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreground_cluster_restarts_a_killed_server_and_keeps_serving() {
    let dev = DevCluster::new(3);
    let bossctl = dev.bossctl();
    let mut up = dev.args(&["dev", "up", "--servers", "3", "--nodes", "1"]);
    up.extend(["--base-port".to_owned(), dev.base_port().to_string()]);
    let running = bossctl.start(&up, None);
    wait_until_supervising(&running).await;
    let killed = dev.server(1).expect("the server was started");
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(killed), Signal::SIGKILL)
        .expect("the server can be killed");
    bossctl.succeed(&["apply", "-f", &manifests::example("config-map.yaml")]).await;
    let restarted =
        wait::until("the server runs again", std::time::Duration::from_secs(60), async || {
            let now = dev.server(1);
            wait::holds(now.is_some_and(|pid| pid != killed), format!("{now:?}"))
        });
    or_fail(restarted.await);
    running.process().signal(Signal::SIGINT);
    let exit = or_fail(running.process().wait(std::time::Duration::from_secs(30)).await);
    assert!(matches!(exit, Exit::Code(0 | 130)), "{exit:?}");
    dev.wait_until_stopped().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_commands_start_the_cluster_once_on_demand() {
    let dev = DevCluster::new(1);
    let port = dev.base_port().to_string();
    dev.bossctl().succeed(&dev.args(&["dev", "init", "--servers=1", "--base-port", &port])).await;
    let variables = vec![("BOSS_AUTO_START", "1".into()), ("BOSS_DEV_DIR", dev.dir().into())];
    let bossctl = Bossctl::with_config(dev.run_dir.path(), &dev.run_dir.path().join("config"))
        .with_program(binaries::find("bossctl").unwrap(), variables);
    assert_ne!(bossctl.run(&["ps", "--context", "production"]).await.code, 0);
    assert_eq!(dev.server(1), None);

    // The first round has no context yet, and the second finds the cluster stopped.
    for _ in 0..2 {
        let get = ["get", "nodes", "-o", "name"];
        let (first, second) = tokio::join!(bossctl.succeed(&get), bossctl.succeed(&get));
        assert_eq!([first, second], ["nodes/node-1\n"; 2]);
        bossctl.succeed(&["dev", "down"]).await;
        dev.wait_until_stopped().await;
    }
}

/// Waits until the cluster is ready and `dev up` is only supervising it.
async fn wait_until_supervising(up: &RunningCommand) {
    let ready = wait::until("the cluster runs", std::time::Duration::from_secs(60), async || {
        if let Some(exit) = up.process().exit() {
            panic!("dev up exited with {exit:?}");
        }
        wait::holds(up.stderr().contains("running until Ctrl-C"), up.stderr())
    });
    or_fail(ready.await);
}

/// A directory and free ports for a local cluster.
struct DevCluster {
    ports: Vec<Port>,
    run_dir: RunDir,
}

impl DevCluster {
    fn new(servers: u16) -> Self {
        let run_dir = RunDir::create().expect("the run directory can be created");
        let count = servers * PORTS_PER_SERVER;
        let ports = ports::reserve_range(&run_dir::root().join("ports"), count)
            .expect("a port range is free");
        Self { ports, run_dir }
    }

    fn base_port(&self) -> u16 {
        self.ports[0].number()
    }

    fn dir(&self) -> String {
        self.run_dir.path().join("dev").display().to_string()
    }

    fn bossctl(&self) -> Bossctl {
        Bossctl::with_config(self.run_dir.path(), &self.run_dir.path().join("dev/bossctl.toml"))
    }

    fn args(&self, args: &[&str]) -> Vec<String> {
        args.iter().map(ToString::to_string).chain(["--dir".to_owned(), self.dir()]).collect()
    }

    /// Replaces `name.crt` with a certificate for the same machine that expired long ago, and
    /// deletes its fallback.
    fn expire_certificate(&self, name: &str) {
        let dir = self.run_dir.path().join("dev");
        let path = |extension: &str| dir.join(name).with_extension(extension);
        let pem = fs::read_to_string(path("crt")).expect("the certificate exists");
        let der = pki::certificate_der(&pem).expect("the file is PEM");
        let current = PeerCertificate::from_der(&der.into()).expect("the certificate is valid");
        let subject = pki::Subject {
            common_name: current.common_name,
            uris: current.uris,
            dns_names: current.dns_names,
            server_auth: true,
            client_auth: true,
            lifetime: NODE_CERTIFICATE_LIFETIME,
            ..pki::Subject::default()
        };
        let ca = provision::Cluster::open(&dir).and_then(|cluster| cluster.load_ca());
        let issued_at = SystemClock.unix_seconds() - 2 * NODE_CERTIFICATE_LIFETIME.as_secs();
        let expired = ca.expect("the CA is in the directory").issue_at(&subject, issued_at);
        let expired = expired.expect("the CA can sign");
        fs::write(path("crt"), expired.cert_pem).expect("the certificate is writable");
        fs::write(path("key"), expired.key_pem).expect("the key is writable");
        fs::remove_file(path("crt.former")).ok();
    }

    /// Returns the PID of a server.
    fn server(&self, number: u16) -> Option<i32> {
        let config = format!("/servers/{number}/server.toml");
        let started = proc::descendants(&[std::process::id().cast_signed()]);
        let mut alive = started.iter().filter(|stat| stat.is_alive()).map(|stat| stat.id.pid);
        alive.find(|pid| proc::command_line(*pid).contains(&config))
    }

    /// Returns the command lines of the cluster's processes, including sandboxes but not the
    /// harness's own.
    fn processes(&self) -> Vec<String> {
        let started = proc::descendants(&[std::process::id().cast_signed()]);
        let alive = started
            .iter()
            .filter(|stat| stat.is_alive())
            .map(|stat| proc::command_line(stat.id.pid));
        alive.filter(|command| !command.contains("boss-janitor")).collect()
    }

    async fn wait_until_stopped(&self) {
        let stopped = wait::until(
            "no process of the cluster runs",
            std::time::Duration::from_secs(30),
            async || {
                let remaining = self.processes();
                wait::holds(remaining.is_empty(), format!("{remaining:?}"))
            },
        );
        or_fail(stopped.await);
    }
}
