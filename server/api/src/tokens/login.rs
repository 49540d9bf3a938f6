//! The `boss.v1.Login` service, which exchanges an ID token of the identity provider for a cluster
//! token. The request is unauthenticated, so the registry is not read until the ID token is
//! verified.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::v1::{CreateTokenResponse, ExchangeTokenRequest, login_server::Login};
use boss_server_access::{audit::Subject, auth::oidc::Provider, error::Error};
use boss_server_membership::token_issuer::{self as issue, Audience, Issuer};
use boss_server_registry::reads::{Consistency, Reads};
use tonic::{Request, Response, Status};

/// Serves logins.
#[derive(Clone)]
pub(crate) struct LoginService {
    reads: Reads,
    issuer: Issuer,
    clock: Arc<dyn Clock>,
    provider: Option<Provider>,
}

impl LoginService {
    pub(super) fn new(
        reads: Reads,
        issuer: Issuer,
        clock: Arc<dyn Clock>,
        provider: Option<Provider>,
    ) -> Self {
        Self { reads, issuer, clock, provider }
    }

    async fn do_exchange(
        &self,
        request: &ExchangeTokenRequest,
    ) -> Result<(String, CreateTokenResponse), Error> {
        let provider = self.provider.as_ref().ok_or_else(no_provider)?;
        let lifetime = lifetime(request.lifetime_seconds, provider.lifetime_max())?;
        let nonce = Some(&*request.nonce).filter(|nonce| !nonce.is_empty());
        let now = self.clock.unix_seconds();
        let user = provider.identify(&request.id_token, nonce, now)?;
        let name = user.name.clone();
        let expires_at = provider.login_expiry(&user);
        let view = self.reads.at(Consistency::Linearizable).await?;
        let subject = issue::oidc_subject(&view, user, &request.id_token, expires_at)?;
        let response = self.issuer.sign(&view, subject, lifetime, now, Audience::Servers)?;
        Ok((name, response))
    }
}

fn no_provider() -> Error {
    Error::Precondition(
        "this cluster accepts no ID tokens: set auth.oidc in the configuration of its servers"
            .to_owned(),
    )
}

fn lifetime(seconds: u32, max: Duration) -> Result<Duration, Error> {
    let requested = Duration::from_secs(seconds.into());
    match requested {
        Duration::ZERO => Ok(max),
        _ if requested > max => {
            let problem = format!("is {seconds}, a login lasts {} seconds at most", max.as_secs());
            Err(Error::invalid("lifetimeSeconds", problem, "log in again before the token expires"))
        }
        _ => Ok(requested),
    }
}

/// Describes a token for the audit log: its subject, and the id by which it can be revoked.
pub(super) fn audit_description(name: String, response: &CreateTokenResponse) -> String {
    format!("token {} for {name:?}", response.token_id)
}

#[boss_service::grpc_service]
impl Login for LoginService {
    async fn exchange(
        &self,
        request: Request<ExchangeTokenRequest>,
    ) -> Result<Response<CreateTokenResponse>, Status> {
        let (name, response) = self.do_exchange(request.get_ref()).await?;
        Subject::set(&request, |_| audit_description(name, &response));
        Ok(Response::new(response))
    }
}
