//! Verifies tokens on behalf of other services.

use std::sync::Arc;

use boss_proto::{
    kind::TOKEN_REVIEWS,
    v1::{ReviewTokenRequest, ReviewTokenResponse},
};
use boss_raft_state::rbac::Attributes;
use boss_server_access::{
    auth::{self, Identity},
    error::Error,
};
use boss_server_admission::authorize;
use boss_server_registry::reads::Consistency;

use super::TokensService;

/// Each audience costs one signature check.
const AUDIENCES_MAX: usize = 32;

impl TokensService {
    pub(super) async fn do_review(
        &self,
        caller: &Identity,
        request: ReviewTokenRequest,
    ) -> Result<ReviewTokenResponse, Error> {
        let view = self.reads.at(Consistency::Linearizable).await?;
        authorize(
            &view,
            caller,
            &Attributes { resource: TOKEN_REVIEWS, ..Attributes::path("create", "") },
        )?;
        let ReviewTokenRequest { token, mut audiences } = request;
        if audiences.len() > AUDIENCES_MAX {
            let problem = format!("has more than {AUDIENCES_MAX} entries");
            return Err(Error::invalid(
                "audiences",
                problem,
                "list only the names of your service",
            ));
        }
        if audiences.is_empty() {
            audiences.push(String::new());
        }
        let mut error = String::new();
        for audience in audiences {
            match self.verify(&token, &audience) {
                Ok(identity) => {
                    return Ok(ReviewTokenResponse {
                        error: String::new(),
                        username: identity.username.clone(),
                        uid: identity.uid.clone(),
                        groups: identity.groups.clone(),
                        audience,
                        bound_to: identity.bound_to.clone(),
                    });
                }
                Err(problem) => error = problem.to_string(),
            }
        }
        Ok(ReviewTokenResponse { error, ..ReviewTokenResponse::default() })
    }

    fn verify(&self, token: &str, audience: &str) -> Result<Arc<Identity>, auth::Error> {
        let invalid = |problem: &str| Err(auth::Error::TokenClaims(problem.to_owned()));
        let identity = match (audience, &self.external_issuer) {
            ("", _) => self.authenticator.identify_token(token)?,
            (_, Some(issuer)) => {
                Arc::new(self.authenticator.identify_published(token, audience, issuer)?)
            }
            (_, None) => return invalid("the token is for another audience"),
        };
        // The service would grant its holder all permissions of the user who created it.
        if identity.scope.is_some() {
            return invalid("a sandbox token does not identify a user");
        }
        self.authenticator.check_not_revoked(&identity)?;
        Ok(identity)
    }
}
