//! Tests pod networking in private network and mount namespaces: connectivity, restrictions and
//! cleanup. Requires root.

#![expect(clippy::print_stdout, reason = "tests print measurements")]

mod connectivity;
mod dns;
mod egress;
mod firewall;
mod machine;
mod pod_cidrs;
mod ports;
mod repair;
mod rewrites;
mod services;
mod survival;

use std::{
    io::{Read, Write},
    net::{IpAddr, TcpStream},
    os::fd::AsFd,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use boss_base::{
    clock::{Clock, SystemClock},
    tasks::Tasks,
};
use boss_node_network::{NetworkRequest, Networks, Options, Problem, Range, Settings};
use boss_node_runtime::Runtime;
use boss_sandbox::{
    Spec, Values, Workload,
    container::{Container, Network},
    files::ExitKind,
    logs::reader::LogReader,
};

use crate::support::{
    container_node::{self, script},
    harness::Harness,
    sandboxes,
};
use machine::{ExternalHost, in_private_namespaces};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// How long to wait for an expected event.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The networking and container parts of an agent.
struct Node {
    runtime: Harness,
    networks: Networks,
    tasks: Tasks,
    /// If set, the networks are not torn down on drop.
    is_killed: bool,
}

impl Node {
    async fn start(dir: &Path) -> Self {
        Self::start_as(dir, "f00dface", "10.99.0.0/24").await
    }

    /// Starts a node with the given ID and address range, which must be unique on the host.
    async fn start_as(dir: &Path, id: &str, range: &str) -> Self {
        let options = Options { range: Some(Range::parse(range).unwrap()), ..Options::default() };
        Self::start_with(dir, id, options).await
    }

    async fn start_with(dir: &Path, id: &str, options: Options) -> Self {
        let tasks = Tasks::new();
        let settings = Settings {
            id: id.to_owned(),
            node: id.to_owned(),
            run_dir: dir.join("run"),
            binary: sandboxes::boss_node(),
            sandboxes: dir.join("sandboxes"),
            options,
            tasks: tasks.clone(),
        };
        std::fs::create_dir_all(&settings.run_dir).unwrap();
        let networks = Networks::open(settings).unwrap();
        networks.probe().await;
        assert_eq!(networks.unavailable_reason(), None);
        networks.resume().await.unwrap();
        let runtime = container_node::provider_with(dir, Some(networks.clone())).await;
        Self { runtime, networks, tasks, is_killed: false }
    }

    /// Simulates an agent crash: stops the tasks and leaves the networks in place.
    async fn kill(mut self) {
        self.is_killed = true;
        self.tasks.stop(TIMEOUT).await.unwrap();
    }

    async fn launch(&self, spec: &Spec) {
        self.runtime.prepare(spec).await.unwrap();
        self.runtime.start(&spec.id, &Values::default()).await.unwrap();
    }

    /// Starts the pod and returns its address.
    async fn run(&self, spec: &Spec) -> IpAddr {
        self.launch(spec).await;
        self.runtime.address(&spec.id.pod_uid()).unwrap()
    }

    /// Runs the pod to completion and returns its output, as an error if the exit code is not zero.
    async fn output_of(&self, spec: &Spec) -> Result<String, String> {
        self.launch(spec).await;
        let exit = self.runtime.wait(&spec.id).await.unwrap();
        let output = self.output(spec);
        match exit.kind {
            ExitKind::Code(0) => Ok(output),
            exit_kind => Err(format!("{exit_kind:?}: {output}")),
        }
    }

    /// Returns the path of the pod's network namespace.
    async fn namespace_of(&self, spec: &Spec) -> PathBuf {
        let Workload::Container(container) = &spec.workload else {
            panic!("expected a container workload")
        };
        let request = NetworkRequest::from_spec(spec, container);
        self.networks.claim(&spec.id.pod_uid(), request).await.unwrap().namespace
    }

    /// Runs a UDP echo server on a port of the pod until the returned handle is dropped.
    async fn start_udp_echo(&self, spec: &Spec, port: u16) -> Arc<()> {
        let namespace = std::fs::File::open(self.namespace_of(spec).await).unwrap();
        let keep_alive = Arc::new(());
        let weak_keep_alive = Arc::downgrade(&keep_alive);
        std::thread::spawn(move || {
            let kind = Some(LinkNameSpaceType::Network);
            move_into_link_name_space(namespace.as_fd(), kind).unwrap();
            let socket = std::net::UdpSocket::bind(("0.0.0.0", port)).unwrap();
            let mut datagram = [0; 512];
            while let Ok((length, peer)) = socket.recv_from(&mut datagram)
                && weak_keep_alive.strong_count() > 0
            {
                socket.send_to(&datagram[..length], peer).unwrap();
            }
        });
        keep_alive
    }

    fn output(&self, spec: &Spec) -> String {
        let mut reader = LogReader::from_start(&self.runtime.dir(&spec.id));
        let records =
            std::iter::from_fn(|| Some(reader.read().unwrap()).filter(|batch| !batch.is_empty()));
        let lines =
            records.flatten().map(|record| String::from_utf8_lossy(&record.content).into_owned());
        lines.collect::<Vec<_>>().join("\n")
    }

    async fn remove(&self, spec: &Spec) {
        self.runtime.stop(&spec.id, TIMEOUT).await.unwrap();
        self.runtime.remove(&spec.id).await.unwrap();
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.tasks.cancel();
        if !self.is_killed {
            // Without this the files could not be removed. Errors are ignored because a failing
            // test has already reported its own.
            let _ = self.networks.tear_down();
        }
    }
}

/// A UDP client that sends from one fixed port, like a statsd or WireGuard client.
struct UdpClient(std::net::UdpSocket);

impl UdpClient {
    fn connect(address: &str) -> Self {
        let local = if address.starts_with('[') { "[::]:0" } else { "0.0.0.0:0" };
        let socket = std::net::UdpSocket::bind(local).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        socket.connect(address).unwrap();
        Self(socket)
    }

    fn is_answered(&self) -> bool {
        // A random payload ensures that late replies to earlier datagrams do not count.
        let request = SystemClock.random_u64().to_ne_bytes();
        let mut reply = [0; 8];
        let _ = self.0.send(&request);
        while reply != request && self.0.recv(&mut reply).is_ok() {}
        reply == request
    }

    async fn wait_until_answered(&self) {
        let started_at = SystemClock.monotonic();
        while !self.is_answered() {
            assert!(SystemClock.monotonic() - started_at < TIMEOUT, "no answer: {:?}", self.0);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Builds the spec of a container that runs a script in its own network.
fn pod(uid: &str, text: &str, change: impl FnOnce(&mut Container)) -> Spec {
    let mut spec = script(uid, text);
    let Workload::Container(container) = &mut spec.workload else {
        panic!("expected a container workload")
    };
    container.network = Network::Nat;
    change(container);
    spec
}

/// Builds the spec of a pod that serves its host name on port 80.
fn server(uid: &str, change: impl FnOnce(&mut Container)) -> Spec {
    pod(uid, "exec busybox httpd -f -p 80 -h /etc", change)
}

/// Fetches the host name of the server at `address`.
fn fetch_hostname(address: &str) -> Option<String> {
    let mut stream =
        TcpStream::connect_timeout(&address.parse().unwrap(), Duration::from_secs(2)).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).unwrap();
    stream.write_all(b"GET /hostname HTTP/1.0\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    response.rsplit_once("\r\n\r\n").map(|(_, body)| body.trim().to_owned())
}

/// Waits until a server responds at `address`, and returns its host name.
async fn wait_for_server(address: &str) -> String {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let started_at = clock.monotonic();
    loop {
        match fetch_hostname(address) {
            Some(name) => return name,
            None if clock.monotonic() - started_at > TIMEOUT => {
                panic!("no response from {address}")
            }
            None => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
}

/// Waits until the condition holds.
async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let started_at = SystemClock.monotonic();
    while !condition() {
        assert!(SystemClock.monotonic() - started_at < TIMEOUT, "timed out: {description}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
