//! A proxy in front of the bucket that answers requests with S3's `SlowDown` on demand.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
};

use boss_base::tasks::{OnExit, Tasks};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
};

const SLOW_DOWN: &[u8] =
    b"HTTP/1.1 503 Slow Down\r\nConnection: close\r\nContent-Length: 36\r\n\r\n\
    <Error><Code>SlowDown</Code></Error>";

/// A running proxy.
pub(in crate::explore) struct Throttle {
    pub(in crate::explore) address: SocketAddr,
    refusals: Arc<AtomicU32>,
}

impl Throttle {
    pub(in crate::explore) async fn start(tasks: &Tasks, bucket: String) -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let throttle = Self { address: listener.local_addr()?, refusals: Arc::default() };
        let refusals = throttle.refusals.clone();
        let connections = tasks.clone();
        tasks.spawn("bucket-throttle", OnExit::Log, async move {
            while let Ok((client, _)) = listener.accept().await {
                let relay = relay(client, bucket.clone(), refusals.clone());
                connections.spawn("bucket-connection", OnExit::Log, async { drop(relay.await) });
            }
        });
        Ok(throttle)
    }

    /// Refuses this many of the next requests.
    pub(in crate::explore) fn refuse(&self, requests: u32) {
        self.refusals.store(requests, Ordering::SeqCst);
    }
}

async fn relay(mut client: TcpStream, bucket: String, refusals: Arc<AtomicU32>) -> io::Result<()> {
    let mut bucket = TcpStream::connect(bucket).await?;
    let mut request = vec![0; 1 << 16];
    let mut response = vec![0; 1 << 16];
    loop {
        tokio::select! {
            length = client.read(&mut request) => {
                let bytes = &request[..length?];
                if bytes.is_empty() {
                    return Ok(());
                }
                // Clients do not pipeline, so a request begins a read. Bodies are encrypted.
                let is_request = bytes.starts_with(b"PUT /") || bytes.starts_with(b"GET /");
                let take = |left: u32| left.checked_sub(1);
                if is_request && refusals.try_update(Ordering::SeqCst, Ordering::SeqCst, take).is_ok() {
                    client.write_all(SLOW_DOWN).await?;
                    return tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop);
                }
                bucket.write_all(bytes).await?;
            }
            length = bucket.read(&mut response) => match length? {
                0 => return Ok(()),
                length => client.write_all(&response[..length]).await?,
            },
        }
    }
}
