//! One connection to a port of a pod, from where its own processes are: its network namespace, which for a pod of the host's
//! network is the node's. Knows no rights.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream as Blocking},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_proto::{
    limits::EXEC_MESSAGE_BYTES_MAX,
    streams::PortForward,
    v1::{self, port_forward_request::Body as Said, port_forward_response::Body as Answer},
};
use boss_sandbox::{files::Running, inside::Network};
use bytes::Bytes;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, tcp::OwnedWriteHalf},
    sync::oneshot,
};

use crate::agent::{
    sandbox::Sandbox,
    streams::ends::{Input, Output},
};

/// For a program on the same machine to take a connection.
const CONNECT_MAX: Duration = Duration::from_secs(5);

/// One connection.
pub(crate) struct PortStream {
    /// Which port.
    pub(crate) start: v1::PortForwardStart,
    /// Those of the pod, the latest first.
    pub(crate) sandboxes: Vec<Sandbox>,
    /// What the caller sends.
    pub(crate) input: Input<PortForward>,
    /// What the program sends.
    pub(crate) output: Output<PortForward>,
    /// Owner of the thread that connects.
    pub(crate) tasks: Tasks,
}

impl PortStream {
    /// Connects, and passes on what is sent until both sides have ended.
    pub(crate) async fn run(self) -> Result<(), String> {
        let Self { start, sandboxes, input, output, tasks } = self;
        let port = u16::try_from(start.port).ok().filter(|port| *port > 0);
        let port = port.ok_or_else(|| format!("{} is no port", start.port))?;
        let running = one_running(&sandboxes).await?;
        let network = Network::of(&running).map_err(|error| format!("no such network: {error}"))?;
        let (finish, finished) = oneshot::channel();
        let work = move || drop(finish.send(connect(&network, port)));
        tasks.spawn_thread("port", OnExit::Log, work).map_err(|error| error.to_string())?;
        let connected = finished.await.map_err(|_| "the connection was given up".to_owned())?;
        let stream = connected.and_then(TcpStream::from_std).map_err(|error| {
            format!("nothing in the pod takes a connection to port {port}: {error}")
        })?;
        let (mut from, to) = stream.into_split();
        // The first answer says that there is a connection, even if the program waits for the caller.
        say(&output, Answer::Connected(v1::PortConnected {})).await;
        let receiving = async {
            let mut buffer = vec![0; EXEC_MESSAGE_BYTES_MAX];
            while let Ok(length @ 1..) = from.read(&mut buffer).await {
                say(&output, Answer::Data(Bytes::copy_from_slice(&buffer[..length]))).await;
            }
            say(&output, Answer::End(v1::PortForwardEnd {})).await;
        };
        tokio::join!(receiving, send(input, to));
        Ok(())
    }
}

/// A process of any container of the pod: they have one network.
async fn one_running(sandboxes: &[Sandbox]) -> Result<Running, String> {
    let mut refusal = "nothing of the pod runs".to_owned();
    for sandbox in sandboxes {
        match sandbox.main_process().await {
            Ok(running) => return Ok(running),
            Err(error) => refusal = error,
        }
    }
    Err(refusal)
}

async fn say(output: &Output<PortForward>, body: Answer) {
    let _ = output.send(&v1::PortForwardResponse { body: Some(body), credit: 0 }).await;
}

/// The program may go on after the caller has said all, and the other way round.
async fn send(mut input: Input<PortForward>, mut to: OwnedWriteHalf) {
    while let Some(Said::Data(bytes)) = input.next().await.and_then(|said| said.body) {
        if to.write_all(&bytes).await.is_err() {
            return;
        }
    }
    let _ = to.shutdown().await;
}

/// On a thread of its own, which may have another network than the agent.
fn connect(network: &Network, port: u16) -> io::Result<Blocking> {
    network.enter()?;
    let own: [IpAddr; 2] = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
    let [first, second] = own.map(|address| SocketAddr::new(address, port));
    let stream = Blocking::connect_timeout(&first, CONNECT_MAX)
        .or_else(|error| Blocking::connect_timeout(&second, CONNECT_MAX).map_err(|_| error))?;
    stream.set_nodelay(true)?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}
