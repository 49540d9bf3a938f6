//! A TCP echo server on loopback. Process pods share this machine's network, so its port counts as
//! a port of each of them.

use std::{io, net::Ipv4Addr};

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::v1;
use tokio::{io::AsyncWriteExt, net::TcpSocket};

use crate::manifests::NAMESPACE;

/// The length of the listen queue.
const BACKLOG: u32 = 4_096;

/// An echo server that accepts connections until it is dropped.
pub struct EchoServer {
    /// The port that it listens on.
    pub port: u16,
    tasks: Tasks,
}

impl EchoServer {
    /// Listens on a free port, and raises this process's open file limit.
    pub fn start() -> io::Result<Self> {
        boss_base::open_files::raise_limit();
        let socket = TcpSocket::new_v4()?;
        socket.bind((Ipv4Addr::LOCALHOST, 0).into())?;
        let listener = socket.listen(BACKLOG)?;
        let server = Self { port: listener.local_addr()?.port(), tasks: Tasks::new() };
        let tasks = server.tasks.clone();
        server.tasks.spawn("echo server", OnExit::Log, async move {
            let stop = tasks.token();
            while let Some(Ok((mut stream, _))) = stop.run_until_cancelled(listener.accept()).await
            {
                tasks.spawn("echo", OnExit::Log, async move {
                    let _ = stream.set_nodelay(true);
                    let (mut reader, mut writer) = stream.split();
                    let _ = tokio::io::copy(&mut reader, &mut writer).await;
                    let _ = writer.shutdown().await;
                });
            }
        });
        Ok(server)
    }

    /// A port-forward request for this server's port through the given process pod.
    #[must_use]
    pub fn port_forward_request(&self, pod: &str) -> v1::PortForwardStart {
        let port = self.port.into();
        v1::PortForwardStart {
            namespace: NAMESPACE.to_owned(),
            name: pod.to_owned(),
            port,
            udp_port: 0,
        }
    }
}

impl Drop for EchoServer {
    fn drop(&mut self) {
        self.tasks.cancel();
    }
}
