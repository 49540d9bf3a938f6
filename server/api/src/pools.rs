//! The `boss.v1.Pools` service. A claim is forwarded to the leader with the caller's credential,
//! like any other write.

use std::sync::Arc;

use boss_proto::{
    ids::Revision,
    key::Key,
    kind::Kind,
    v1::{ClaimRequest, ClaimResponse, pools_server::Pools},
};
use boss_server_access::{audit::Subject, auth::Identity, error::Error};
use boss_server_admission::{Write, pools::pool_key};
use boss_server_registry::{
    reads::{Consistency, Reads},
    writes::{Reply, ReplyWithWarnings, Writes},
};
use boss_server_sessions::Sessions;
use futures_util::{StreamExt, stream};
use tonic::{Request, Response, Status};

use super::registry::{unexpected_reply, with_warnings};

/// The maximum number of concurrent network policy confirmations for one request.
const CONFIRMATIONS_MAX: usize = 64;

/// Serves claims.
#[derive(Clone)]
pub(crate) struct PoolsService {
    writes: Writes,
    reads: Reads,
    sessions: Arc<Sessions>,
}

impl PoolsService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(writes: Writes, reads: Reads, sessions: Arc<Sessions>) -> Self {
        Self { writes, reads, sessions }
    }

    /// Waits until the nodes enforce the network policies of the claimed pods.
    ///
    /// The claims are committed, so a failure is not reported here. Each use of a pod checks again.
    async fn await_network_policies(&self, namespace: &str, claims: &ClaimResponse, caller: &str) {
        if self.reads.view().list(Kind::NetworkPolicy, Some(namespace)).next().is_none() {
            return;
        }
        if self.reads.at(Consistency::Local(Revision(claims.revision))).await.is_err() {
            return;
        }
        let warm = claims.pods.iter().filter(|pod| pod.warm);
        let pods: Vec<Key> = warm.map(|pod| Key::new(Kind::Pod, namespace, &*pod.name)).collect();
        let confirm = |pod: Key| async move {
            let _ = self.sessions.await_network_policies(&pod, caller).await;
        };
        stream::iter(pods).for_each_concurrent(CONFIRMATIONS_MAX, confirm).await;
    }
}

#[boss_service::grpc_service]
impl Pools for PoolsService {
    async fn claim(
        &self,
        request: Request<ClaimRequest>,
    ) -> Result<Response<ClaimResponse>, Status> {
        Subject::set(&request, |claim| pool_key(claim).to_string());
        let identity = Identity::from_request(&request)?;
        let namespace = pool_key(request.get_ref()).namespace;
        let write = Write::Claim(Box::new(request.into_inner()));
        let ReplyWithWarnings { reply, warnings } =
            self.writes.submit(&identity, write.into()).await.map_err(Error::from)?;
        match reply {
            Reply::Claimed(response) => {
                self.await_network_policies(&namespace, &response, &identity.uid).await;
                Ok(with_warnings(response, &warnings))
            }
            _ => Err(unexpected_reply().into()),
        }
    }
}
