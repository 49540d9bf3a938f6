//! Forwards connections to ports of the sandbox, for `ssh -L`, `-D` and `-W`.

use boss_client::{Sandbox, sandbox::PortStream};
use russh::{Channel, ChannelMsg, server::Msg};
use tokio::io::AsyncWriteExt;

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

/// Copies both directions until the client closes the channel, which it does once both have ended.
pub(crate) async fn relay(channel: Channel<Msg>, stream: PortStream) {
    let (mut from_client, to_client) = channel.split();
    let (from_pod, mut to_pod) = stream.into_split();
    let upload = async {
        while let Some(message) = from_client.wait().await {
            // After a write error, the pod's remaining data must still reach the client.
            match message {
                ChannelMsg::Data { data } if to_pod.write_all(&data).await.is_err() => {
                    return Ok(());
                }
                ChannelMsg::Eof => _ = to_pod.shutdown().await,
                _ => {}
            }
        }
        Err(russh::Error::Disconnect)
    };
    let download = async {
        let mut from_pod = from_pod;
        to_client.data(&mut from_pod).await?;
        // Dropping the reader would also close the other direction.
        to_client.eof().await.map(|()| from_pod)
    };
    let _ = tokio::try_join!(upload, download);
    let _ = to_client.close().await;
}
