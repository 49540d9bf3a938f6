//! Runs a real Kubernetes, as the baseline of benchmarks and the reference of differential tests.
//! It uses fixed ports, so it runs inside [`crate::net::in_new_namespaces`]. `.ci/install` installs
//! its binaries.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use serde_json::json;

use crate::{
    binaries, proc,
    process::{Exit, Process},
    rest::Api,
    run_dir::RunDir,
    wait,
};

const SCRIPT: &str = include_str!("kube/cluster.sh");
const ADDRESS: &str = "127.0.0.1:6443";
const START_TIMEOUT: Duration = Duration::from_secs(180);
const CERTIFICATES: &str =
    "new='openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2'
    $new -subj /CN=ca -keyout ca.key -out ca.crt
    $new -subj /CN=server -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key \
        -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";

/// The Kubernetes components to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Components {
    /// etcd and kube-apiserver.
    Api,
    /// Also the controller manager and the scheduler.
    ControlPlane,
    /// Also a kubelet with containerd.
    Node,
}

/// A Kubernetes cluster that is killed on drop.
pub struct Kube {
    process: Option<Process>,
    run: RunDir,
    token: String,
}

/// Brings up the loopback interface of a new network namespace, with a second address because a
/// kubelet refuses 127.0.0.1.
pub fn prepare_network() -> io::Result<()> {
    shell(Path::new("/"), "ip link set lo up; ip address add 192.0.2.1/32 dev lo")
}

impl Kube {
    /// Writes certificates and a kubeconfig, and starts nothing.
    pub fn prepare() -> io::Result<Self> {
        let run = RunDir::create()?;
        let token = format!("{:032x}", rand::random::<u128>());
        shell(run.path(), CERTIFICATES)?;
        fs::write(run.path().join("tokens.csv"), format!("{token},admin,admin,system:masters\n"))?;
        let cluster =
            json!({"server": format!("https://{ADDRESS}"), "certificate-authority": "ca.crt"});
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "peer",
            "contexts": [{"name": "peer", "context": {"cluster": "peer", "user": "admin"}}],
            "clusters": [{"name": "peer", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": token}}],
        });
        fs::write(run.path().join("kubeconfig"), kubeconfig.to_string())?;
        Ok(Self { process: None, run, token })
    }

    /// Starts the components and returns at once. A node imports these image archives.
    pub fn spawn(&mut self, components: Components, images: &[PathBuf]) -> io::Result<()> {
        let programs =
            binaries::find_tool("tools/kubernetes/bin/kube-apiserver").with_file_name("");
        // Append the directory, so that a newer etcd on the machine takes precedence.
        let path = format!("{}:{}", env::var("PATH").unwrap_or_default(), programs.display());
        let components = match components {
            Components::Api => "api",
            Components::ControlPlane => "control-plane",
            Components::Node => "node",
        };
        let log = fs::File::create(self.run.path().join("script.log"))?;
        let mut command = Command::new("unshare");
        command.args(["--pid", "--fork", "--kill-child", "--mount", "--mount-proc"]);
        command.args(["bash", "-c", SCRIPT, "kube", components, &self.cgroup()]).args(images);
        command.current_dir(self.run.path()).env("PATH", path);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.process = Some(Process::spawn(&mut command)?);
        Ok(())
    }

    /// Starts a cluster and waits until pods can be created. If the cluster has a node, also waits
    /// until pods can run.
    pub async fn start(components: Components, images: &[PathBuf]) -> io::Result<Self> {
        let mut kube = Self::prepare()?;
        kube.spawn(components, images)?;
        let api = kube.api()?;
        let ready = wait::until("Kubernetes is ready", START_TIMEOUT, async || {
            is_ready(&api, components).await
        });
        if let Err(timed_out) = ready.await {
            kube.run.keep();
            let logs = kube.run.path().display();
            return Err(io::Error::other(format!("{timed_out}; the logs are in {logs}")));
        }
        Ok(kube)
    }

    /// A client of its REST API, as an administrator.
    pub fn api(&self) -> io::Result<Api> {
        Api::new(ADDRESS, &fs::read_to_string(self.run.path().join("ca.crt"))?, &self.token)
    }

    /// The administrator's kubeconfig.
    #[must_use]
    pub fn kubeconfig(&self) -> PathBuf {
        self.run.path().join("kubeconfig")
    }

    /// The pids of all its processes.
    #[must_use]
    pub fn pids(&self) -> Vec<i32> {
        let roots: Vec<i32> = self.process.iter().map(|process| process.id().pid).collect();
        proc::descendants(&roots).iter().map(|stat| stat.id.pid).collect()
    }

    fn cgroup(&self) -> String {
        format!("kube-peer-{}", &self.token[..8])
    }
}

impl Drop for Kube {
    fn drop(&mut self) {
        let processes: Vec<_> =
            self.pids().into_iter().filter_map(proc::ProcessId::from_pid).collect();
        self.process = None;
        // The kernel kills the namespace's processes after `unshare` exits. Until then they hold
        // ports and cgroups.
        while processes.iter().any(|process| process.is_alive()) {
            std::thread::yield_now();
        }
        let cgroup = self.cgroup();
        let remove = format!("find . -depth -type d -path '*/{cgroup}*' -delete");
        shell(Path::new("/sys/fs/cgroup"), &remove).ok();
    }
}

async fn is_ready(api: &Api, components: Components) -> io::Result<()> {
    const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
    let mut connection = api.connect().await?;
    connection.get("/readyz").await?;
    if components == Components::Api {
        return connection
            .create(ACCOUNTS, &json!({"metadata": {"name": "default"}}))
            .await
            .map(drop);
    }
    connection.get(&format!("{ACCOUNTS}/default")).await?;
    if components == Components::Node {
        let node = connection.get("/api/v1/nodes/node-1").await?.json()?;
        if !node["spec"]["taints"].is_null() {
            return Err(io::Error::other("the node is not ready"));
        }
    }
    Ok(())
}

fn shell(directory: &Path, script: &str) -> io::Result<()> {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(directory).stderr(Stdio::null());
    match Process::spawn(&mut command)?.wait_blocking() {
        Exit::Code(0) => Ok(()),
        exit => Err(io::Error::other(format!("`{script}` exited with {exit:?}"))),
    }
}
