//! RPCs that create, exchange and revoke tokens.

use boss_proto::v1::{self, login_client::LoginClient, tokens_client::TokensClient};

use crate::{Client, Error};

impl Client {
    /// Creates a token. A retry after a lost response creates a second one, with its own id.
    pub async fn create_token(
        &self,
        request: v1::CreateTokenRequest,
    ) -> Result<v1::CreateTokenResponse, Error> {
        let send =
            |channel, request| async move { TokensClient::new(channel).create(request).await };
        self.unary(request, send).await
    }

    /// Logs in, by exchanging a fresh token from the identity provider for a cluster token.
    pub async fn exchange_token(
        &self,
        request: v1::ExchangeTokenRequest,
    ) -> Result<v1::CreateTokenResponse, Error> {
        let send =
            |channel, request| async move { LoginClient::new(channel).exchange(request).await };
        self.unary(request, send).await
    }

    /// Revokes one credential, or all credentials of a user.
    pub async fn revoke(&self, request: v1::RevokeRequest) -> Result<v1::RevokeResponse, Error> {
        let send =
            |channel, request| async move { TokensClient::new(channel).revoke(request).await };
        self.unary(request, send).await
    }

    /// Verifies a token that was presented to another service.
    pub async fn review_token(
        &self,
        request: v1::ReviewTokenRequest,
    ) -> Result<v1::ReviewTokenResponse, Error> {
        let send =
            |channel, request| async move { TokensClient::new(channel).review(request).await };
        self.unary(request, send).await
    }

    /// Returns the public keys of the cluster's tokens, as a JSON Web Key Set.
    pub async fn token_keys(&self) -> Result<String, Error> {
        let send =
            |channel, request| async move { TokensClient::new(channel).key_set(request).await };
        Ok(self.unary(v1::KeySetRequest {}, send).await?.json)
    }
}
