//! Proxies connections to published ports on `::1`, which the kernel does not translate. Runs in
//! the DNS process, since these connections must outlive the agent too.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_node_host::pod_network::Addresses;
use boss_sandbox::container::Port;
use serde::{Deserialize, Serialize};
use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Mutex,
    task::AbortHandle,
};

/// The file that lists the forwarded ports.
const FILE: &str = "loopback.json";
/// A UDP flow without a reply for this long is dropped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of concurrent UDP clients of one port.
const CLIENTS_MAX: usize = 1_024;
const DATAGRAM_BYTES_MAX: usize = 65_535;
/// Without a delay, a lack of file descriptors would keep the DNS process busy with retries.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// One port and its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Forward {
    pub(super) is_udp: bool,
    pub(super) port: u16,
    pub(super) to: SocketAddr,
}

impl Forward {
    /// The forwards for all published ports that include `::1`.
    pub(super) fn for_ports(ports: &[(Port, Addresses)]) -> Vec<Self> {
        let has_address = |port: &Port| {
            port.address.is_none_or(|address| address == IpAddr::from(Ipv6Addr::LOCALHOST))
        };
        let forward = |(port, pod): &(Port, Addresses)| Self {
            is_udp: port.is_udp,
            port: port.host,
            to: (pod.v4, port.container).into(),
        };
        ports.iter().filter(|(port, _)| has_address(port)).map(forward).collect()
    }
}

/// Writes the list of forwarded ports.
pub(super) fn write(dir: &Path, forwards: &[Forward]) -> io::Result<()> {
    let text = serde_json::to_vec(forwards)?;
    boss_base::files::write_atomic(&dir.join(FILE), &text, boss_base::files::PRIVATE)
}

/// The forwards that are being served.
#[derive(Default)]
pub(super) struct Forwards(BTreeMap<Forward, AbortHandle>);

impl Forwards {
    /// Serves exactly the forwards in the file. A port that cannot be bound is retried on the next
    /// call.
    pub(super) async fn sync(&mut self, dir: &Path, tasks: &Tasks) {
        let text = fs::read(dir.join(FILE)).unwrap_or_default();
        let desired: Vec<Forward> = serde_json::from_slice(&text).unwrap_or_default();
        self.0.retain(|forward, task| {
            let is_desired = desired.contains(forward);
            if !is_desired {
                task.abort();
            }
            is_desired
        });
        for forward in desired {
            if !self.0.contains_key(&forward)
                && let Ok(task) = serve(forward, tasks).await
            {
                self.0.insert(forward, task);
            }
        }
    }
}

async fn serve(forward: Forward, tasks: &Tasks) -> io::Result<AbortHandle> {
    let address = (Ipv6Addr::LOCALHOST, forward.port);
    let spawner = tasks.clone();
    Ok(if forward.is_udp {
        let socket = Arc::new(UdpSocket::bind(address).await?);
        tasks.spawn("datagrams", OnExit::Log, proxy_udp(socket, forward.to, spawner))
    } else {
        let listener = TcpListener::bind(address).await?;
        tasks.spawn("connections", OnExit::Log, proxy_tcp(listener, forward.to, spawner))
    })
}

async fn proxy_tcp(listener: TcpListener, target: SocketAddr, tasks: Tasks) {
    loop {
        let Ok((mut client, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        tasks.spawn("connection", OnExit::Log, async move {
            if let Ok(mut pod) = TcpStream::connect(target).await {
                let _ = client.set_nodelay(true).and_then(|()| pod.set_nodelay(true));
                // Either side may abort the connection.
                let _ = tokio::io::copy_bidirectional(&mut client, &mut pod).await;
            }
        });
    }
}

/// Proxies UDP. Each client gets its own socket towards the pod, so that replies find their way
/// back.
async fn proxy_udp(socket: Arc<UdpSocket>, target: SocketAddr, tasks: Tasks) {
    let client_sockets = Arc::new(Mutex::new(BTreeMap::<SocketAddr, Arc<UdpSocket>>::new()));
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((length, client)) = socket.recv_from(&mut buffer).await else { continue };
        let mut clients = client_sockets.lock().await;
        if !clients.contains_key(&client) {
            let Ok(upstream) = connect(target).await else { continue };
            if clients.len() >= CLIENTS_MAX {
                continue;
            }
            clients.insert(client, Arc::clone(&upstream));
            // The port must be free for the next pod as soon as this task ends.
            let listener = Arc::downgrade(&socket);
            let client_sockets = Arc::clone(&client_sockets);
            tasks.spawn("answers", OnExit::Log, async move {
                proxy_replies(&upstream, &listener, client).await;
                client_sockets.lock().await.remove(&client);
            });
        }
        if let Some(upstream) = clients.get(&client) {
            // Datagrams may be lost.
            let _ = upstream.send(&buffer[..length]).await;
        }
    }
}

async fn connect(target: SocketAddr) -> io::Result<Arc<UdpSocket>> {
    let socket = UdpSocket::bind(if target.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
    socket.connect(target).await?;
    Ok(Arc::new(socket))
}

async fn proxy_replies(upstream: &UdpSocket, listener: &Weak<UdpSocket>, client: SocketAddr) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    while let Ok(Ok(length)) = tokio::time::timeout(IDLE_TIMEOUT, upstream.recv(&mut buffer)).await
    {
        let Some(listener) = listener.upgrade() else { return };
        let _ = listener.send_to(&buffer[..length], client).await;
    }
}
