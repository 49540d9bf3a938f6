//! A challenge-response protocol by which every voter proves that it holds a sealing key, without
//! revealing it, before the key is used.

use std::{collections::BTreeSet, time::Duration};

use boss_base::sealing::random;
use boss_proto::{
    ids::ServerId,
    peer::v1::{ProveSealingKeyRequest, ProveSealingKeyResponse},
};
use futures_util::future::join_all;

use super::Sealer;
use crate::writes::Peers;

/// A server that does not respond within this time has not proved anything.
const PROOF_TIMEOUT: Duration = Duration::from_secs(2);
const CHALLENGE_BYTES: usize = 32;

impl Sealer {
    /// Returns this server's proof, which is empty if it does not hold the key.
    #[must_use]
    pub fn prove(
        &self,
        server: ServerId,
        request: &ProveSealingKeyRequest,
    ) -> ProveSealingKeyResponse {
        let statement = self.statement(server, &request.challenge);
        let proof = self.0.keys.load().prove(&request.key_id, &statement).unwrap_or_default();
        ProveSealingKeyResponse { proof: proof.into() }
    }

    /// Returns the voters that have not proved that they hold the key, each with the reason.
    pub async fn voters_without_key(
        &self,
        key_id: &str,
        own_id: ServerId,
        voters: &BTreeSet<ServerId>,
        peers: &Peers,
    ) -> Vec<(ServerId, String)> {
        let checks = voters.iter().map(|server| async {
            let result = if *server == own_id {
                self.check_local(key_id)
            } else {
                self.challenge_peer(key_id, *server, peers).await
            };
            result.err().map(|problem| (*server, problem))
        });
        join_all(checks).await.into_iter().flatten().collect()
    }

    fn check_local(&self, key_id: &str) -> Result<(), String> {
        if self.0.keys.load().contains(key_id) {
            Ok(())
        } else {
            Err("does not hold it".to_owned())
        }
    }

    async fn challenge_peer(
        &self,
        key_id: &str,
        server: ServerId,
        peers: &Peers,
    ) -> Result<(), String> {
        let challenge = random::<CHALLENGE_BYTES>().map_err(|error| error.to_string())?;
        let request = ProveSealingKeyRequest {
            key_id: key_id.to_owned(),
            challenge: challenge.to_vec().into(),
        };
        let mut client = peers.client(server).map_err(|error| error.to_string())?;
        let response = tokio::time::timeout(PROOF_TIMEOUT, client.prove_sealing_key(request)).await;
        let response = response.map_err(|_| "does not answer".to_owned())?;
        let proof = response.map_err(|status| status.message().to_owned())?.into_inner().proof;
        if proof.is_empty() {
            return Err("does not hold it".to_owned());
        }
        let statement = self.statement(server, &challenge);
        if self.0.keys.load().verify_proof(key_id, &statement, &proof) {
            return Ok(());
        }
        Err("holds another key under its name".to_owned())
    }

    /// Returns the message that a proof covers: the cluster, the proving server, and the fresh
    /// challenge.
    fn statement(&self, server: ServerId, challenge: &[u8]) -> Vec<u8> {
        [format!("{}/{server}/", self.0.cluster_id).as_bytes(), challenge].concat()
    }
}
