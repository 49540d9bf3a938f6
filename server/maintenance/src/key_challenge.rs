//! Challenges every voter to prove that it holds a sealing key, before the key is used.

use std::{collections::BTreeSet, time::Duration};

use boss_base::sealing::random;
use boss_proto::{ids::ServerId, peer::v1::ProveSealingKeyRequest};
use boss_server_access::sealing::Sealer;
use boss_server_registry::writes::Peers;
use futures_util::future::join_all;

/// A server that does not respond within this time has not proved anything.
const PROOF_TIMEOUT: Duration = Duration::from_secs(2);
const CHALLENGE_BYTES: usize = 32;

/// Returns the voters that have not proved that they hold the key, each with the reason.
pub(crate) async fn voters_without_key(
    sealer: &Sealer,
    key_id: &str,
    own_id: ServerId,
    voters: &BTreeSet<ServerId>,
    peers: &Peers,
) -> Vec<(ServerId, String)> {
    let checks = voters.iter().map(|server| async {
        let result = if *server == own_id {
            sealer.holds_key(key_id).then_some(()).ok_or_else(|| "does not hold it".to_owned())
        } else {
            challenge_peer(sealer, key_id, *server, peers).await
        };
        result.err().map(|problem| (*server, problem))
    });
    join_all(checks).await.into_iter().flatten().collect()
}

async fn challenge_peer(
    sealer: &Sealer,
    key_id: &str,
    server: ServerId,
    peers: &Peers,
) -> Result<(), String> {
    let challenge = random::<CHALLENGE_BYTES>().map_err(|error| error.to_string())?;
    let request =
        ProveSealingKeyRequest { key_id: key_id.to_owned(), challenge: challenge.to_vec().into() };
    let mut client = peers.client(server).map_err(|error| error.to_string())?;
    let response = tokio::time::timeout(PROOF_TIMEOUT, client.prove_sealing_key(request)).await;
    let response = response.map_err(|_| "does not answer".to_owned())?;
    let proof = response.map_err(|status| status.message().to_owned())?.into_inner().proof;
    if proof.is_empty() {
        return Err("does not hold it".to_owned());
    }
    if sealer.verify_proof(server, key_id, &challenge, &proof) {
        return Ok(());
    }
    Err("holds another key under its name".to_owned())
}
