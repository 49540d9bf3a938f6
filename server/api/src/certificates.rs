//! The services that manage the certificates of nodes, servers and users, and the CAs that sign
//! them. The node join endpoint is unauthenticated: the secret of a join token is its only
//! credential.

use boss_proto::v1::{
    CertificatesStatusRequest, CertificatesStatusResponse, JoinNodeRequest, JoinNodeResponse,
    RenewCertificateRequest, RenewCertificateResponse, RenewUserCertificateRequest,
    RevokeCertificatesRequest, RevokeCertificatesResponse, SetTrustRequest, TrustRequest,
    TrustResponse, certificates_server::Certificates, node_join_server::NodeJoin,
};
use boss_raft::Handle;
use boss_raft_state::rbac::Attributes;
use boss_server_access::{audit::Subject, auth::Identity, error::Error};
use boss_server_admission::authorize;
use boss_server_membership::{LeaderRpc, Members};
use prost::Message;
use tonic::{Request, Response, Status};

use super::permissions::CLUSTER_STATUS_PATH;

/// Serves the `Certificates` and `NodeJoin` services.
#[derive(Clone)]
pub(crate) struct CertificatesService {
    raft: Handle,
    members: Members,
}

impl CertificatesService {
    /// Creates the service.
    #[must_use]
    pub(crate) fn new(raft: Handle, members: Members) -> Self {
        Self { raft, members }
    }

    async fn run_on_leader<Q: Message, R: Message + Default>(
        &self,
        call: LeaderRpc,
        request: &Request<Q>,
    ) -> Result<Response<R>, Status> {
        let identity = Identity::from_request(request)?;
        Ok(Response::new(
            self.members.execute_on_leader(Some(&identity), call, request.get_ref()).await?,
        ))
    }

    async fn do_status(&self, identity: &Identity) -> Result<CertificatesStatusResponse, Error> {
        let view = self.raft.linearizable_read().await?;
        authorize(&view, identity, &Attributes::path("get", CLUSTER_STATUS_PATH))?;
        self.members.certificates_status(&view).await
    }
}

#[boss_service::grpc_service]
impl NodeJoin for CertificatesService {
    async fn join(
        &self,
        request: Request<JoinNodeRequest>,
    ) -> Result<Response<JoinNodeResponse>, Status> {
        Ok(Response::new(
            self.members.execute_on_leader(None, LeaderRpc::JoinNode, request.get_ref()).await?,
        ))
    }
}

#[boss_service::grpc_service]
impl Certificates for CertificatesService {
    async fn renew(
        &self,
        request: Request<RenewCertificateRequest>,
    ) -> Result<Response<RenewCertificateResponse>, Status> {
        self.run_on_leader(LeaderRpc::RenewNode, &request).await
    }

    async fn renew_user(
        &self,
        request: Request<RenewUserCertificateRequest>,
    ) -> Result<Response<RenewCertificateResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        let (certificate_pem, certificate) =
            self.members.renew_user(&identity, request.get_ref()).await?;
        Subject::set(&request, |_| {
            format!("certificate {} for {:?}", certificate.serial, identity.username)
        });
        Ok(Response::new(RenewCertificateResponse { certificate_pem }))
    }

    async fn trust(
        &self,
        request: Request<TrustRequest>,
    ) -> Result<Response<TrustResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.members.trust_response(&identity)))
    }

    async fn status(
        &self,
        request: Request<CertificatesStatusRequest>,
    ) -> Result<Response<CertificatesStatusResponse>, Status> {
        let identity = Identity::from_request(&request)?;
        Ok(Response::new(self.do_status(&identity).await?))
    }

    async fn revoke(
        &self,
        request: Request<RevokeCertificatesRequest>,
    ) -> Result<Response<RevokeCertificatesResponse>, Status> {
        self.run_on_leader(LeaderRpc::RevokeCertificates, &request).await
    }

    async fn set_trust(
        &self,
        request: Request<SetTrustRequest>,
    ) -> Result<Response<TrustResponse>, Status> {
        self.run_on_leader(LeaderRpc::SetTrust, &request).await
    }
}
