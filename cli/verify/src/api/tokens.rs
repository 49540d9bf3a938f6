//! Token requests of the test client: creating, revoking and presenting tokens.

use boss_proto::v1::{
    self, TokenUser, create_token_request::Subject, revoke_request::Target,
    tokens_client::TokensClient,
};
use tonic::Status;

use super::{Api, with_timeout};

impl Api {
    /// Returns a client that presents this token over the same connection.
    #[must_use]
    pub fn with_token(&self, token: impl Into<String>) -> Self {
        Self { token: Some(token.into()), ..self.clone() }
    }

    /// Asks the cluster to sign a token for a user with these groups.
    pub async fn create_token(
        &self,
        user: &str,
        groups: &[&str],
    ) -> Result<v1::CreateTokenResponse, Status> {
        let groups = groups.iter().map(ToString::to_string).collect();
        let subject = Some(Subject::User(TokenUser { name: user.to_owned(), groups }));
        let request =
            self.request(v1::CreateTokenRequest { subject, ..v1::CreateTokenRequest::default() })?;
        Ok(with_timeout(TokensClient::new(self.channel.clone()).create(request))
            .await?
            .into_inner())
    }

    /// Revokes a credential, and returns the revision at which the revocation takes effect.
    pub async fn revoke(&self, target: Target) -> Result<u64, Status> {
        let request = self
            .request(v1::RevokeRequest { target: Some(target), ..v1::RevokeRequest::default() })?;
        let response = with_timeout(TokensClient::new(self.channel.clone()).revoke(request))
            .await?
            .into_inner();
        self.observed.observe(response.revision);
        Ok(response.revision)
    }
}
