//! A challenge-response protocol by which every voter proves that it holds a sealing key, without
//! revealing it, before the key is used.

use boss_proto::{
    ids::ServerId,
    peer::v1::{ProveSealingKeyRequest, ProveSealingKeyResponse},
};

use super::Sealer;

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

    /// Whether this server holds the key.
    #[must_use]
    pub fn holds_key(&self, key_id: &str) -> bool {
        self.0.keys.load().contains(key_id)
    }

    /// Whether `proof` shows that `server` holds the same key as this server.
    #[must_use]
    pub fn verify_proof(
        &self,
        server: ServerId,
        key_id: &str,
        challenge: &[u8],
        proof: &[u8],
    ) -> bool {
        self.0.keys.load().verify_proof(key_id, &self.statement(server, challenge), proof)
    }

    /// Returns the message that a proof covers: the cluster, the proving server, and the fresh
    /// challenge.
    fn statement(&self, server: ServerId, challenge: &[u8]) -> Vec<u8> {
        [format!("{}/{server}/", self.0.cluster_id).as_bytes(), challenge].concat()
    }
}
