//! The join endpoint for new servers. It is unauthenticated: the secret of a join token is its only
//! credential.

use boss_proto::v1::{JoinRequest, JoinResponse, server_join_server::ServerJoin};
use boss_server_access::error::Error;
use boss_server_membership::{LeaderRpc, Members};
use tonic::{Request, Response, Status};

/// Serves join requests of new servers.
#[derive(Clone)]
pub(crate) struct JoinService {
    members: Members,
}

impl JoinService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(members: Members) -> Self {
        Self { members }
    }

    async fn do_join(&self, request: &JoinRequest) -> Result<JoinResponse, Error> {
        let joined: JoinResponse =
            self.members.execute_on_leader(None, LeaderRpc::Join, request).await?;
        let certificate_pem =
            self.members.certificate_for(&request.token_id, &request.certificate_request).await?;
        Ok(JoinResponse { certificate_pem, ..joined })
    }
}

#[boss_service::grpc_service]
impl ServerJoin for JoinService {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        Ok(Response::new(self.do_join(request.get_ref()).await?))
    }
}
