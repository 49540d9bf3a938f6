//! A cluster with its own DNS, HTTPS and proxy servers, for the tests and the benchmark of the
//! credential proxy. It must run inside `net::in_new_namespaces`.

use std::{fs, path::Path, process::Command, time::Duration};

use boss_base::{
    pki::{CertificateAuthority, Subject},
    tls::system_ca_bundle,
};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::{
    binaries,
    bossctl_run::Bossctl,
    cluster::{Cluster, Isolation, Placement, Spec},
    net::{self, Host},
    proc,
    process::Process,
};

/// The value of the key `key` in the Secret `api`.
pub const VALUE: &str = "the-first-real-value";
/// The image of the sandboxes.
pub const IMAGE: &str = "localhost/clients";

/// The cluster and the servers, which are stopped on drop.
pub struct Fixture {
    _servers: Process,
    /// Runs commands as the administrator.
    pub bossctl: Bossctl,
    /// The cluster.
    pub cluster: Cluster,
}

impl Fixture {
    /// Starts everything. `archive` becomes [`IMAGE`], and `providers` is added to `node.toml`.
    pub async fn start(nodes: usize, archive: &str, providers: &str) -> Self {
        let placement = Placement::Isolated(Isolation { clients: 1, ..Isolation::default() });
        let mut cluster =
            Cluster::prepare(Spec { servers: 1, nodes, placement, ..Spec::default() });
        cluster.configure_nodes(providers);
        set_up_names(cluster.dir()).expect("root can mount files in its own namespace");
        cluster.isolate_machines(placement).await;
        let host = cluster.network().and_then(|network| network.namespace(Host::client(0)));
        let mut command = host.expect("there is a client host").command(Path::new("python3"));
        command.args(["-c", include_str!("credentials/servers.py")]).current_dir(cluster.dir());
        command.args([Host::client(0), Host::node(0)].map(|host| host.address().to_string()));
        let servers = Process::spawn(&mut command).expect("this machine has Python");
        let cluster = cluster.bring_up().await;
        let fixture = Self { _servers: servers, bossctl: Bossctl::of(&cluster), cluster };
        let archive = binaries::find_tool(archive).display().to_string();
        fixture
            .bossctl
            .succeed(&["--timeout=3m", "image", "import", &archive, "--name", IMAGE])
            .await;
        fixture.set_secret("api", json!({"key": VALUE})).await;
        fixture.wait_for_port(Host::client(0), 443).await;
        fixture
    }

    /// Applies an object.
    pub async fn apply(&self, kind: &str, name: &str, mut object: Value) {
        object["apiVersion"] = json!("boss.dev/v1");
        object["kind"] = json!(kind);
        object["metadata"]["name"] = json!(name);
        let output = self.bossctl.run_with_input(&["apply", "-f", "-"], &object.to_string()).await;
        assert_eq!(output.code, 0, "{}", output.stderr);
    }

    /// Creates or changes a Secret.
    pub async fn set_secret(&self, name: &str, data: Value) {
        self.apply("Secret", name, json!({"stringData": data})).await;
    }

    /// Creates a pod, and waits until it runs.
    pub async fn run_pod(&self, name: &str, spec: Value) {
        self.apply("Pod", name, json!({"spec": spec})).await;
        let pod = format!("pod/{name}");
        self.bossctl.succeed(&["wait", &pod, "--for=condition=Ready", "--timeout=3m"]).await;
    }

    /// Runs a shell script that must succeed in a pod, and returns its output.
    pub async fn shell(&self, pod: &str, script: &str) -> String {
        self.bossctl.succeed(&["exec", pod, "--", "sh", "-ec", script]).await.trim().to_owned()
    }

    /// Starts nginx as `nginx.test` on the only node. It serves HTTP/2 on port 443, and is a reverse
    /// proxy for that on port 8443.
    pub async fn start_nginx(&self) {
        let pem =
            fs::read_to_string(self.cluster.dir().join("server.pem")).expect("it was written");
        let config = include_str!("credentials/nginx.conf");
        self.set_secret("nginx", json!({"server.pem": pem, "nginx.conf": config})).await;
        for (name, port) in [("origin", 443), ("reverse", 8443)] {
            // Separate processes, as the credential proxy and its host are.
            let script = format!(
                "grep -v '# not {name}' /config/nginx.conf >/nginx.conf; exec nginx -c /nginx.conf"
            );
            let mut spec = pod_spec(json!({"mode": "host"}));
            spec["volumes"] = json!([{"name": "config", "secret": {"secretName": "nginx"}}]);
            spec["containers"][0]["command"] = json!(["sh", "-c", script]);
            spec["containers"][0]["volumeMounts"] =
                json!([{"name": "config", "mountPath": "/config"}]);
            self.run_pod(name, spec).await;
            self.wait_for_port(Host::node(0), port).await;
        }
    }

    /// The pid of the proxy on the only node.
    #[must_use]
    pub fn proxy_pid(&self) -> i32 {
        let mut pids = proc::run_processes(self.cluster.dir()).into_iter().map(|stat| stat.id.pid);
        let pid = pids.find(|pid| proc::command_line(*pid).starts_with("boss-node proxy"));
        pid.expect("the proxy is running")
    }

    async fn wait_for_port(&self, host: Host, port: u16) {
        let connect = async || TcpStream::connect((host.address(), port)).await;
        self.cluster.wait("the server listens", connect).await;
    }
}

/// The spec of an idle pod with these network settings.
#[must_use]
pub fn pod_spec(network: Value) -> Value {
    let container =
        json!({"image": IMAGE, "imagePullPolicy": "Never", "command": ["sleep", "3600"]});
    let mut spec = json!({"terminationGracePeriodSeconds": 0, "containers": [container]});
    spec["network"] = network;
    spec
}

/// Network settings that allow all test servers, and give `$KEY` to these hosts.
#[must_use]
pub fn network_with_key(hosts: &[&str]) -> Value {
    let key = json!({"env": "KEY", "hosts": hosts, "secretKeyRef": {"name": "api", "key": "key"}});
    json!({"mode": "nat", "egress": ["*.test"], "credentials": [key]})
}

/// Gives the test's mount namespace its own resolver and CA, and issues the servers' certificate.
fn set_up_names(dir: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let ca = CertificateAuthority::generate("Test CA")?;
    let issued = ca.issue(&Subject {
        common_name: "Test server".to_owned(),
        dns_names: ["api", "git", "once", "other", "nginx"]
            .map(|name| format!("{name}.test"))
            .into(),
        server_auth: true,
        lifetime: Duration::from_secs(86_400),
        ..Subject::default()
    })?;
    fs::write(dir.join("server.pem"), issued.cert_pem + &issued.key_pem)?;
    fs::write(dir.join("test-ca.pem"), ca.cert_pem())?;
    fs::write(dir.join("resolv.conf"), format!("nameserver {}\n", Host::client(0).address()))?;
    let bundle = system_ca_bundle().ok_or("this machine has no CA bundle")?;
    for (name, target) in
        [("test-ca.pem", &*bundle), ("resolv.conf", Path::new("/etc/resolv.conf"))]
    {
        net::namespaces::run(Command::new("mount").arg("--bind").arg(dir.join(name)).arg(target))?;
    }
    Ok(())
}
