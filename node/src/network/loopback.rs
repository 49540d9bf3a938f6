//! Carries connections to published ports of the address `::1`, which the kernel does not translate. Runs in the process that
//! answers names, since those connections must outlive the agent, too. Knows ports and addresses only.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::Path,
    sync::{Arc, Weak},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_sandbox::container::Port;
use serde::{Deserialize, Serialize};
use tokio::{
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Mutex,
    task::AbortHandle,
};

use super::addresses::Addresses;

/// The file with all of them.
const FILE: &str = "loopback.json";
/// For a datagram that gets no answer any more.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// Programs that speak to one port at the same time.
const CALLERS_MAX: usize = 1_024;
const DATAGRAM_BYTES_MAX: usize = 65_535;

/// One port, and where it leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Forward {
    pub(super) is_udp: bool,
    pub(super) port: u16,
    pub(super) to: SocketAddr,
}

impl Forward {
    /// Those of all ports that the address is among.
    pub(super) fn all(ports: &[(Port, Addresses)]) -> Vec<Self> {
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

/// Says which ports there are from now on.
pub(super) fn write(folder: &Path, forwards: &[Forward]) -> io::Result<()> {
    let text = serde_json::to_vec(forwards)?;
    boss_base::files::write_atomic(&folder.join(FILE), &text, boss_base::files::PRIVATE)
}

/// Those that are served.
#[derive(Default)]
pub(super) struct Forwards(BTreeMap<Forward, AbortHandle>);

impl Forwards {
    /// Serves what the file says, and no more. What cannot be bound is tried again with the next look.
    pub(super) async fn follow(&mut self, folder: &Path, tasks: &Tasks) {
        let text = fs::read(folder.join(FILE)).unwrap_or_default();
        let wanted: Vec<Forward> = serde_json::from_slice(&text).unwrap_or_default();
        self.0.retain(|forward, served| {
            let is_wanted = wanted.contains(forward);
            if !is_wanted {
                served.abort();
            }
            is_wanted
        });
        for forward in wanted {
            if !self.0.contains_key(&forward)
                && let Ok(served) = serve(forward, tasks).await
            {
                self.0.insert(forward, served);
            }
        }
    }
}

async fn serve(forward: Forward, tasks: &Tasks) -> io::Result<AbortHandle> {
    let address = (Ipv6Addr::LOCALHOST, forward.port);
    let owner = tasks.clone();
    Ok(if forward.is_udp {
        let socket = Arc::new(UdpSocket::bind(address).await?);
        tasks.spawn("datagrams", OnExit::Log, carry_datagrams(socket, forward.to, owner))
    } else {
        let listener = TcpListener::bind(address).await?;
        tasks.spawn("connections", OnExit::Log, carry_connections(listener, forward.to, owner))
    })
}

async fn carry_connections(listener: TcpListener, to: SocketAddr, tasks: Tasks) {
    loop {
        let Ok((mut caller, _)) = listener.accept().await else { continue };
        tasks.spawn("connection", OnExit::Log, async move {
            if let Ok(mut pod) = TcpStream::connect(to).await {
                let _ = caller.set_nodelay(true).and_then(|()| pod.set_nodelay(true));
                // Either side may break it off.
                let _ = tokio::io::copy_bidirectional(&mut caller, &mut pod).await;
            }
        });
    }
}

/// Each caller has a socket towards the pod, by which answers find back.
async fn carry_datagrams(socket: Arc<UdpSocket>, to: SocketAddr, tasks: Tasks) {
    let callers = Arc::new(Mutex::new(BTreeMap::<SocketAddr, Arc<UdpSocket>>::new()));
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let Ok((length, caller)) = socket.recv_from(&mut buffer).await else { continue };
        let mut known = callers.lock().await;
        if !known.contains_key(&caller) {
            let Ok(towards) = connect(to).await else { continue };
            if known.len() >= CALLERS_MAX {
                continue;
            }
            known.insert(caller, Arc::clone(&towards));
            // The port must be free for the next pod as soon as this task ends.
            let back = Arc::downgrade(&socket);
            let callers = Arc::clone(&callers);
            tasks.spawn("answers", OnExit::Log, async move {
                carry_answers(&towards, &back, caller).await;
                callers.lock().await.remove(&caller);
            });
        }
        if let Some(towards) = known.get(&caller) {
            // Datagrams may be lost.
            let _ = towards.send(&buffer[..length]).await;
        }
    }
}

async fn connect(to: SocketAddr) -> io::Result<Arc<UdpSocket>> {
    let socket = UdpSocket::bind(if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
    socket.connect(to).await?;
    Ok(Arc::new(socket))
}

async fn carry_answers(from: &UdpSocket, back: &Weak<UdpSocket>, caller: SocketAddr) {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
    while let Ok(Ok(length)) = tokio::time::timeout(SILENCE_MAX, from.recv(&mut buffer)).await {
        let Some(back) = back.upgrade() else { return };
        let _ = back.send_to(&buffer[..length], caller).await;
    }
}
