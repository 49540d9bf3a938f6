//! Adapts turmoil's simulated network to Boss's network abstraction.

use std::{io, net::SocketAddr};

use boss_base::net::{Accept, Connection, SimulatedNetwork};
use futures_util::future::BoxFuture;
use turmoil::net::{TcpListener, TcpStream};

/// The simulated network. Only a simulated host can use it.
pub(super) struct TurmoilNetwork;

impl SimulatedNetwork for TurmoilNetwork {
    fn bind(&self, address: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Accept>>> {
        Box::pin(async move {
            let port = TcpListener::bind(address).await?;
            Ok(Box::new(TurmoilListener(port)) as Box<dyn Accept>)
        })
    }

    fn connect(&self, host: String, port: u16) -> BoxFuture<'_, io::Result<Connection>> {
        Box::pin(async move {
            let stream = TcpStream::connect((host, port)).await?;
            let remote = stream.peer_addr()?;
            Ok(Connection::simulated(stream, remote))
        })
    }
}

struct TurmoilListener(TcpListener);

impl Accept for TurmoilListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Connection, SocketAddr)>> {
        Box::pin(async move {
            let (stream, remote) = self.0.accept().await?;
            Ok((Connection::simulated(stream, remote), remote))
        })
    }

    fn local_address(&self) -> io::Result<SocketAddr> {
        self.0.local_addr()
    }
}
