//! An SSH server that reaches a sandbox through the sandbox API.
//!
//! It serves one connection with the credentials of its [`Sandbox`] and authenticates nobody, so the
//! stream must be private to the caller, such as the pipes of a `ProxyCommand`.

mod account;
mod agent;
mod connection;
mod end_of_write;
mod forward;
mod session;

use std::{borrow::Cow, sync::Arc};

use boss_client::{Sandbox, sandbox};
use russh::{
    SshId, cipher,
    keys::ssh_key::private::Ed25519Keypair,
    server::{Config, start_stream},
};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::end_of_write::{EndOfWrite, SERVER_ID};

/// The user name that selects the container's own user. SSH has no way to omit the name.
pub const DEFAULT_USER: &str = "_";

/// The reason why a connection failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The caller cannot run commands in the sandbox.
    #[error(transparent)]
    Sandbox(#[from] sandbox::Error),
    /// The client violated the protocol, or supports none of the algorithms.
    #[error(transparent)]
    Protocol(#[from] russh::Error),
}

/// Serves one connection until the client disconnects. `warn` receives the reasons why forwarded
/// connections fail, which clients often do not show.
///
/// Installs the logger of the `log` crate. If the process has another one, commands are not ended
/// when the client closes their output.
pub async fn serve(
    sandbox: Sandbox,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    warn: fn(&str),
) -> Result<(), Error> {
    let end_of_write = Arc::new(EndOfWrite::default());
    let connection = connection::Connection::new(sandbox, warn, Arc::clone(&end_of_write));
    let (_handle, running) = start_stream(Arc::new(config()), stream, connection).await?;
    let running = Box::pin(running);
    match end_of_write.observe(running).await {
        // Clients may close the stream without a message.
        Err(Error::Protocol(russh::Error::IO(_))) => Ok(()),
        result => result,
    }
}

fn config() -> Config {
    let mut config = Config::default();
    config.keys = vec![Ed25519Keypair::from_seed(&rand::random()).into()];
    config.server_id = SshId::Standard(Cow::Borrowed(SERVER_ID));
    // Clients would prefer ChaCha20, which is several times slower than AES in hardware.
    config.preferred.cipher = Cow::Owned(vec![cipher::AES_128_GCM, cipher::AES_256_GCM]);
    config.inactivity_timeout = None;
    // A full queue would block every channel. The window already limits the data in it.
    config.channel_buffer_size = 1 << 24;
    config
}
