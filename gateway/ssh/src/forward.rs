//! Forwards connections to ports of the sandbox, for `ssh -L`, `-D` and `-W`.

use boss_client::{Sandbox, sandbox::PortStream};
use russh::{Channel, ChannelMsg, server::Msg};
use tokio::{io::AsyncWriteExt, sync::Notify};

const LOCAL_HOSTS: [&str; 4] = ["localhost", "127.0.0.1", "::1", "0.0.0.0"];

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
