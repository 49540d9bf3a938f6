//! `boss.v1.Pools`: a claim is a write like any other, and goes to the leader with its caller's credential.

use boss_proto::v1::{ClaimRequest, ClaimResponse, pools_server::Pools};
use tonic::{Request, Response, Status};

use super::registry::{warning, wrong_answer};
use crate::{
    admission::{Write, pools::pool_key},
    audit::Subject,
    auth::Identity,
    error::Error,
    writes::{Answer, Reply, Writes},
};

/// Serves claims.
#[derive(Clone)]
pub struct PoolsService {
    writes: Writes,
}

impl PoolsService {
    /// The service over the write path.
    #[must_use]
    pub fn new(writes: Writes) -> Self {
        Self { writes }
    }
}

#[tonic::async_trait]
impl Pools for PoolsService {
    async fn claim(
        &self,
        request: Request<ClaimRequest>,
    ) -> Result<Response<ClaimResponse>, Status> {
        Subject::tell(&request, |claim| pool_key(claim).to_string());
        let identity = Identity::of(&request)?;
        let write = Write::Claim(Box::new(request.into_inner()));
        let Answer { reply, warnings } =
            self.writes.submit(&identity, write.into()).await.map_err(Error::from)?;
        match reply {
            Reply::Claimed(response) => Ok(warning(response, &warnings)),
            _ => Err(wrong_answer().into()),
        }
    }
}
