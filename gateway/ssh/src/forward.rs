//! Forwards connections to ports of the sandbox, for `ssh -L`, `-D` and `-W`, and from them, for
//! `ssh -R`.

use boss_base::tasks::{OnExit, Tasks};
use boss_client::{
    Sandbox,
    reverse::{ReverseEvent, ReverseListener},
    sandbox::PortStream,
};
use russh::{
    Channel, ChannelMsg,
    server::{Handle, Msg},
};
use tokio::{io::AsyncWriteExt, sync::Notify};

const LOCAL_HOSTS: [&str; 4] = ["localhost", "127.0.0.1", "::1", "0.0.0.0"];
/// The ports for `ssh -R 0`. They are below the kernel's ephemeral range.
const FREE_PORTS: std::ops::Range<u16> = 20_000..32_000;

/// Connects to a port, or returns the reason for the user.
pub(crate) async fn connect(
    sandbox: &Sandbox,
    host: &str,
    port: u32,
) -> Result<PortStream, String> {
    if !LOCAL_HOSTS.iter().any(|local| host.eq_ignore_ascii_case(local)) {
        return Err("only the pod's own ports are reachable: use localhost".to_owned());
    }
    let port = u16::try_from(port).map_err(|_| "the port must be at most 65535".to_owned())?;
    sandbox.dial(port).await.map_err(|error| error.to_string())
}

/// Listens on a loopback port of the sandbox, or on a free one for 0.
pub(crate) async fn listen(sandbox: &Sandbox, port: u32) -> Result<ReverseListener, String> {
    let ports = match u16::try_from(port) {
        Ok(0) => (0..3).map(|_| rand::random_range(FREE_PORTS)).collect(),
        port => Vec::from_iter(port),
    };
    let mut problem = "the port must be at most 65535".to_owned();
    for port in ports {
        match sandbox.listen(port).await {
            Ok(listener) => return Ok(listener),
            Err(error) => problem = error.to_string(),
        }
    }
    Err(problem)
}

/// Opens a channel for each connection. The client finds its target by `address` and the port.
pub(crate) async fn serve_remote(
    mut listener: ReverseListener,
    address: String,
    client: Handle,
    warn: fn(&str),
) {
    let port = listener.forward().port();
    let tasks = Tasks::new();
    loop {
        match listener.next().await {
            Ok(ReverseEvent::Connection(incoming)) => {
                let address = address.clone();
                let client = client.clone();
                tasks.spawn("ssh remote connection", OnExit::Log, async move {
                    let Ok(stream) = incoming.accept().await else { return };
                    let opening =
                        client.channel_open_forwarded_tcpip(address, port, "127.0.0.1", 0);
                    if let Ok(channel) = opening.await {
                        relay(channel, stream).await;
                    }
                });
            }
            Ok(ReverseEvent::Problem { problem, .. }) => warn(&problem),
            Err(error) => return warn(&format!("the forward of port {port} has ended: {error}")),
        }
    }
}

/// Copies both directions until both have ended, or the client closes the channel.
pub(crate) async fn relay(channel: Channel<Msg>, stream: PortStream) {
    let (mut from_client, to_client) = channel.split();
    let (mut from_pod, mut to_pod) = stream.into_split();
    let upload_ended = Notify::new();
    let upload = async {
        while let Some(message) = from_client.wait().await {
            let has_ended = match message {
                ChannelMsg::Data { data } => to_pod.write_all(&data).await.is_err(),
                message => matches!(message, ChannelMsg::Eof),
            };
            if has_ended {
                let _ = to_pod.shutdown().await;
                upload_ended.notify_one();
            }
        }
    };
    let download = async {
        if to_client.data(&mut from_pod).await.is_ok() && to_client.eof().await.is_ok() {
            upload_ended.notified().await;
        }
    };
    tokio::select! {
        () = upload => {}
        () = download => {}
    }
    let _ = to_client.close().await;
}
