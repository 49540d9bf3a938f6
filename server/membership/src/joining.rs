//! Creates and revokes join tokens, and admits servers that join with them. `tokens` decides what a
//! token allows.

use boss_base::{constant_time, pki};
use boss_proto::{
    ids::Uid,
    join_token,
    limits::JOIN_TOKEN_TTL_SECONDS_MAX,
    peer::v1::SignServerRequest,
    raft::v1::Caller,
    v1::{self, JoinRequest, JoinResponse, JoinToken, JoinTokenContents},
};
use boss_server_access::error::Error;
use bytes::Bytes;

use super::{
    Members,
    control_plane::{self, ChangeContext},
    node_certificates,
    on_behalf_of::Delegation,
    signers::SigningRequest,
    store::own_caller,
    tokens::{self, ServerJoin},
};

/// The length of a token's secret in 64-bit words, the same as the random part of a session key.
const SECRET_WORDS: usize = 4;

impl Members {
    pub(crate) async fn create_token(
        &self,
        delegation: Delegation<'_>,
        request: v1::CreateJoinTokenRequest,
    ) -> Result<v1::CreateJoinTokenResponse, Error> {
        let v1::CreateJoinTokenRequest { ttl_seconds, replaces_server_id, node } = request;
        if !(1..=JOIN_TOKEN_TTL_SECONDS_MAX).contains(&ttl_seconds) {
            let problem =
                format!("is {ttl_seconds}, but must be 1 to {JOIN_TOKEN_TTL_SECONDS_MAX}");
            return Err(Error::invalid("ttlSeconds", problem, ""));
        }
        if let Some(scope) = &node {
            tokens::check_scope(scope)?;
            if replaces_server_id != 0 {
                return Err(Error::invalid(
                    "node",
                    "cannot be combined with a server to be replaced",
                    "create the token for either a node or a server",
                ));
            }
        }
        let node = node.map(|scope| v1::NodeScope { uses: 0, last_node: String::new(), ..scope });
        let members = self.0.raft.members();
        if replaces_server_id != 0
            && !members.iter().any(|member| member.id.0 == replaces_server_id)
        {
            return Err(Error::NotFound(format!("server {replaces_server_id} is not a member")));
        }
        let secret: Vec<u8> =
            (0..SECRET_WORDS).flat_map(|_| self.0.clock.random_u64().to_be_bytes()).collect();
        let now_ms = self.0.clock.unix_millis();
        let id = Uid::random().to_string();
        let ttl_ms = u64::from(ttl_seconds) * 1_000;
        let created_by = &delegation.identity.username;
        let description = tokens::new_token(
            id.clone(),
            constant_time::sha256(&secret),
            created_by,
            now_ms,
            ttl_ms,
        );
        let description = JoinToken { replaces_server_id, node, ..description };
        self.edit_delegated(delegation, |spec| {
            control_plane::reserve_member_ids(spec, &members);
            tokens::add(spec, description.clone(), now_ms)
        })
        .await?;
        let authorities = pki::read_bundle(&self.authorities_pem()).map_err(|error| {
            Error::Unavailable(format!("this server's CA bundle cannot be parsed: {error}"))
        })?;
        let mut authorities =
            authorities.into_iter().map(|authority| bytes::Bytes::from(authority.der));
        let token = join_token::encode(&JoinTokenContents {
            cluster_id: self.0.cluster_id.to_string(),
            servers: members.iter().map(|member| member.api.clone()).collect(),
            ca: authorities.next().unwrap_or_default(),
            other_authorities: authorities.collect(),
            token_id: id,
            secret: secret.into(),
            node_name: description
                .node
                .as_ref()
                .map(|scope| scope.name.clone())
                .unwrap_or_default(),
            for_nodes: description.node.is_some(),
        });
        tracing::info!(token = %description.id, created_by, ttl_seconds, "created a join token");
        Ok(v1::CreateJoinTokenResponse {
            token,
            description: Some(tokens::without_secret(description)),
        })
    }

    /// Returns the stored tokens without their secret hashes.
    pub fn join_tokens(&self) -> Vec<JoinToken> {
        self.spec().join_tokens.into_iter().map(tokens::without_secret).collect()
    }

    pub(crate) async fn revoke_token(
        &self,
        caller: &Caller,
        request: v1::RevokeJoinTokenRequest,
    ) -> Result<v1::RevokeJoinTokenResponse, Error> {
        let token = self.edit(caller, |spec| tokens::revoke(spec, &request.id)).await?;
        Ok(v1::RevokeJoinTokenResponse { token: Some(token) })
    }

    pub(crate) async fn join(&self, request: JoinRequest) -> Result<JoinResponse, Error> {
        node_certificates::check_request_len(&request.certificate_request)?;
        self.check_cluster(&request.cluster_id)?;
        let secret_sha256 = constant_time::sha256(&request.secret);
        let certificate_request_sha256 = constant_time::sha256(&request.certificate_request);
        let members = self.0.raft.members();
        let now_ms = self.0.clock.unix_millis();
        let join_attempt = ServerJoin {
            request: &request,
            secret_sha256: &secret_sha256,
            certificate_request_sha256: &certificate_request_sha256,
        };
        let context = ChangeContext { members: &members, now_ms };
        let caller = own_caller("server-join");
        let (server_id, change) =
            self.edit(&caller, |spec| tokens::redeem(spec, &join_attempt, &context)).await?;
        tracing::info!(server = server_id, token = %request.token_id, name = %request.name, "a server is joining");
        Ok(JoinResponse {
            server_id,
            certificate_pem: String::new(),
            members: self.proto_members(),
            token_keys: self.0.join_settings.token_keys.clone(),
            profile: self.0.join_settings.profile.clone(),
            change_number: change.number,
        })
    }

    /// Rejects a token that belongs to another cluster.
    pub(crate) fn check_cluster(&self, cluster_id: &str) -> Result<(), Error> {
        if cluster_id == self.0.cluster_id.as_str() {
            return Ok(());
        }
        Err(Error::Precondition(format!(
            "this is cluster {}, but the token belongs to another cluster",
            self.0.cluster_id
        )))
    }

    /// Returns the certificate of a server that has redeemed its token, signed here or by a server
    /// that has a CA key.
    pub async fn certificate_for(&self, token_id: &str, request: &Bytes) -> Result<String, Error> {
        let token_id = token_id.to_owned();
        let certificate_request = request.clone();
        self.obtain_certificate(&SigningRequest::Joined(SignServerRequest {
            token_id,
            certificate_request,
        }))
        .await
    }
}
