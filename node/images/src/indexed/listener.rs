//! Serves blobs directly to other nodes. The blobs are encrypted, and each request needs a token for
//! its image, which only a server can get. The port is opened with the first token.

use std::{io, net::SocketAddr, time::Duration};

use boss_base::tls::Slots;
use boss_client::tunnel::{Frames, write_message};
use boss_proto::{image_indexes::PEER_PORT, v1};
use prost::Message;
use ring::hmac;
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{OnceCell, Semaphore},
    time::timeout,
};

use crate::{Error, Images};

const TOKEN_LIFETIME_S: u64 = 24 * 3_600;
const CONNECTIONS_MAX: usize = 1_024;
const CONNECTIONS_PER_ADDRESS_MAX: usize = 128;
/// Each response is held in memory.
const RESPONSES_MAX: usize = 32;
const REQUEST_BYTES_MAX: usize = 256 * 1024;
/// The time in which a new connection must present a token.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The time for each later request, and for reading a response.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of the listener. Tokens end with the agent.
pub(super) struct Listener {
    key: hmac::Key,
    address: OnceCell<SocketAddr>,
    responses: Semaphore,
}

impl Default for Listener {
    fn default() -> Self {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &rand::random::<[u8; 32]>());
        Self { key, address: OnceCell::new(), responses: Semaphore::new(RESPONSES_MAX) }
    }
}

impl Listener {
    fn token(&self, image: &v1::IndexedImage, now_s: u64) -> Vec<u8> {
        let claims =
            [&(now_s + TOKEN_LIFETIME_S).to_le_bytes()[..], &image.encode_to_vec()].concat();
        [hmac::sign(&self.key, &claims).as_ref(), &claims].concat()
    }

    /// Returns the image for which the token is valid.
    fn verify(&self, token: &[u8], now_s: u64) -> Option<v1::IndexedImage> {
        let (tag, claims) = token.split_first_chunk::<32>()?;
        hmac::verify(&self.key, claims, tag).ok()?;
        let (expiry, image) = claims.split_first_chunk()?;
        v1::IndexedImage::decode(image).ok().filter(|_| now_s < u64::from_le_bytes(*expiry))
    }
}

impl Images {
    /// Lets another node read the blobs of an image.
    pub(super) async fn grant(&self, image: &v1::IndexedImage) -> Result<v1::PeerGrant, Error> {
        let cluster = self.cluster()?;
        let mut grant = v1::PeerGrant::default();
        let ip = *cluster.deps.address.borrow();
        let Some(address) = ip.zip(self.options().peer_port) else { return Ok(grant) };
        match cluster.listener.address.get_or_try_init(|| self.listen(address.into())).await {
            Ok(address) => grant.address = address.to_string(),
            Err(error) => {
                tracing::warn!(%error, "cannot listen on images.peer_port; the servers relay image content")
            }
        }
        grant.token = cluster.listener.token(image, self.now_s()).into();
        Ok(grant)
    }

    async fn listen(&self, address: SocketAddr) -> io::Result<SocketAddr> {
        let listener = match TcpListener::bind(address).await {
            // Several agents can share a machine.
            Err(error)
                if error.kind() == io::ErrorKind::AddrInUse && address.port() == PEER_PORT =>
            {
                TcpListener::bind((address.ip(), 0)).await?
            }
            bound => bound?,
        };
        let address = listener.local_addr()?;
        tracing::info!(%address, "serving image content to other nodes");
        let store = self.clone();
        self.spawn("image-peer-listener", async move {
            let slots = Slots::new(CONNECTIONS_MAX, CONNECTIONS_PER_ADDRESS_MAX);
            loop {
                let Ok((connection, peer)) = listener.accept().await else {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                };
                let Ok(slot) = slots.take(peer.ip()) else { continue };
                let own = store.clone();
                store.spawn("image-peer", async move {
                    own.serve_peer(connection).await;
                    drop(slot);
                });
            }
        });
        Ok(address)
    }

    /// Any problem closes the connection, and the peer tries its next source.
    async fn serve_peer(&self, mut connection: TcpStream) -> Option<()> {
        let listener = &self.cluster().ok()?.listener;
        connection.set_nodelay(true).ok()?;
        let (reader, mut writer) = connection.split();
        let mut requests = Frames::new(reader, REQUEST_BYTES_MAX);
        let mut wait = FIRST_REQUEST_TIMEOUT;
        loop {
            let request: v1::PeerReadRequest = timeout(wait, requests.next()).await.ok()?.ok()?;
            let image = listener.verify(&request.grant?.token, self.now_s())?;
            let ranges = request.ranges?;
            let _permit = listener.responses.acquire().await;
            let data = self.run_pooled(move |cluster| cluster.read(&image, &ranges)).await;
            let response =
                v1::StorageAnswer { data: data.ok()?.ok()?.into(), ..Default::default() };
            timeout(IDLE_TIMEOUT, write_message(&mut writer, &response)).await.ok()?.ok()?;
            wait = IDLE_TIMEOUT;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_valid_only_unchanged_on_its_node_and_until_it_expires() {
        let listener = Listener::default();
        let image = v1::IndexedImage { name: "app".to_owned(), ..Default::default() };
        let token = listener.token(&image, 0);
        assert_eq!(listener.verify(&token, 1), Some(image));
        assert_eq!(listener.verify(&token, TOKEN_LIFETIME_S), None);
        assert_eq!(Listener::default().verify(&token, 1), None);
        for index in 0..token.len() {
            let mut changed = token.clone();
            changed[index] ^= 1;
            assert_eq!(listener.verify(&changed, 1), None);
            assert_eq!(listener.verify(&token[..index], 1), None);
        }
    }
}
