//! Forwards a Unix socket in the sandbox to the client's SSH agent, for `ssh -A`.

use std::{collections::HashMap, sync::Arc};

use boss_base::tasks::{OnExit, Tasks};
use boss_client::{
    Sandbox,
    sandbox::{Error, FileReader, SftpInput},
};
use russh::{ChannelMsg, ChannelReadHalf, server::Handle};

/// The limit on open channels. The sandbox is not trusted to keep to it.
const CHANNELS_MAX: usize = 64;
/// Leaves room for the connection's number in a message.
const CHUNK_BYTES: usize = 32 * 1024;

/// Creates the socket as `user`, and returns its path. It lasts as long as the SSH connection.
pub(crate) async fn start(sandbox: &Sandbox, user: &str, client: Handle) -> Result<String, Error> {
    let path = format!("/tmp/ssh-{:016x}/agent", rand::random::<u64>());
    let (input, output) = sandbox.files().user(user).listen(&path).await?;
    Tasks::new().spawn("ssh agent", OnExit::Log, send_requests(Arc::new(input), output, client));
    Ok(path)
}

async fn send_requests(input: Arc<SftpInput>, mut output: FileReader, client: Handle) {
    let tasks = Tasks::new();
    let mut channels = HashMap::new();
    while let Ok(Some(message)) = output.next().await {
        let Some((&number, data)) = message.split_first_chunk::<4>() else { return };
        if !data.is_empty()
            && !channels.contains_key(&number)
            && channels.len() < CHANNELS_MAX
            && let Ok(channel) = client.channel_open_agent().await
        {
            let (responses, requests) = channel.split();
            let sending = send_responses(number, responses, Arc::clone(&input));
            tasks.spawn("ssh agent connection", OnExit::Log, sending);
            channels.insert(number, requests);
        }
        if data.is_empty() {
            if let Some(channel) = channels.remove(&number) {
                let _ = channel.close().await;
            }
        } else if let Some(channel) = channels.get(&number) {
            let _ = channel.data_bytes(message.slice(number.len()..)).await;
        } else {
            input.write(number.to_vec().into()).await;
        }
    }
}

async fn send_responses(number: [u8; 4], mut responses: ChannelReadHalf, input: Arc<SftpInput>) {
    while let Some(message) = responses.wait().await {
        match message {
            ChannelMsg::Data { data } => {
                for chunk in data.chunks(CHUNK_BYTES) {
                    input.write([&number[..], chunk].concat().into()).await;
                }
            }
            ChannelMsg::Eof => break,
            _ => {}
        }
    }
    input.write(number.to_vec().into()).await;
}
