//! Connections from where a container is: a socket stays in the network in which it was made, so one thread that goes from network
//! to network makes them all.

use std::{
    io,
    net::{SocketAddr, TcpStream as Unconnected},
};

use boss_base::tasks::{OnExit, Tasks};
use boss_sandbox::{files::Running, inside::Network};
use rustix::net::{AddressFamily, SocketFlags, SocketType, socket_with};
use tokio::{
    net::{TcpSocket, TcpStream},
    sync::{mpsc, oneshot},
};

/// Those that wait for the thread, which takes some microseconds for each.
const ORDERS_MAX: usize = 64;

/// The thread. Clones share it.
#[derive(Clone)]
pub(super) struct Sockets(mpsc::Sender<Order>);

/// One socket.
struct Order {
    network: Network,
    family: AddressFamily,
    made: oneshot::Sender<io::Result<Unconnected>>,
}

impl Sockets {
    /// Starts the thread.
    pub(super) fn start(tasks: &Tasks) -> Self {
        let (sender, mut orders) = mpsc::channel::<Order>(ORDERS_MAX);
        let token = tasks.token();
        let work = async move {
            let serving = async {
                let own = Network::own();
                while let Some(Order { network, family, made }) = orders.recv().await {
                    let _ = made.send(network.enter().and_then(|()| make(family)));
                    // Else the network of a pod that has gone would stay.
                    let _ = own.as_ref().map(Network::enter);
                }
            };
            token.run_until_cancelled(serving).await;
        };
        if let Err(error) = tasks.spawn_on_thread("probes", OnExit::Log, work) {
            tracing::error!(%error, "no thread for the probes of pods that have networks of their own");
        }
        Self(sender)
    }

    /// Connects from where that process is.
    pub(super) async fn connect(&self, from: &Running, to: SocketAddr) -> io::Result<TcpStream> {
        let network = Network::of(from)?;
        let family = if to.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let socket = match network.is_own()? {
            true => make(family)?,
            false => {
                let (made, socket) = oneshot::channel();
                let gone = || io::Error::other("the agent makes no connections any more");
                let order = Order { network, family, made };
                self.0.send(order).await.map_err(|_| gone())?;
                socket.await.map_err(|_| gone())??
            }
        };
        let stream = TcpSocket::from_std_stream(socket).connect(to).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

fn make(family: AddressFamily) -> io::Result<Unconnected> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(socket_with(family, SocketType::STREAM, flags, None)?.into())
}
