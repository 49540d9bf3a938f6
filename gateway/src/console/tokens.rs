//! Creates, lists and revokes tokens, as `bossctl token` does.

use boss_client::Client;
use boss_proto::v1::{self, create_token_request::Subject, revoke_request::Target};
use serde::Deserialize;
use serde_json::json;

use super::{calls::MethodResult, params::Params, problem::Problem, run::seconds};
use crate::tokens::{is_complete_jti, join_token_cells};

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Holder {
    User,
    ServiceAccount,
    Node,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Create {
    holder: Holder,
    lifetime: String,
    #[serde(default)]
    groups: Vec<String>,
}

pub(super) async fn create(client: &Client, mut params: Params) -> MethodResult {
    let Create { holder, lifetime, groups } = params.take_args()?;
    let lifetime_seconds =
        seconds("lifetime", &lifetime)?.ok_or_else(|| Problem::invalid("lifetime: is missing"))?;
    let Params { namespace, name, .. } = params;
    let subject = match holder {
        Holder::User => Subject::User(v1::TokenUser { name, groups }),
        Holder::ServiceAccount => Subject::ServiceAccount(v1::TokenServiceAccount {
            namespace,
            name,
            ..Default::default()
        }),
        Holder::Node => return create_for_node(client, name, lifetime_seconds).await,
    };
    let request =
        v1::CreateTokenRequest { subject: Some(subject), lifetime_seconds, ..Default::default() };
    let created = client.create_token(request).await?;
    Ok(json!(created))
}

async fn create_for_node(client: &Client, name: String, ttl_seconds: u32) -> MethodResult {
    let node = Some(v1::NodeScope { name, uses_max: 1, ..Default::default() });
    let request = v1::CreateJoinTokenRequest { ttl_seconds, node, ..Default::default() };
    let created = client.create_join_token(request).await?;
    let v1::JoinToken { id, expires_at, .. } = created.description.unwrap_or_default();
    Ok(json!({ "token": created.token, "tokenId": id, "expiresAt": expires_at }))
}

pub(super) async fn list_join_tokens(client: &Client) -> MethodResult {
    let tokens = client.join_tokens().await?.tokens;
    let rows: Vec<_> = tokens.iter().map(join_token_cells).collect();
    Ok(json!({ "rows": rows }))
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum Credential {
    JoinToken(String),
    BearerToken(String),
    /// All tokens and certificates of a user.
    User(String),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Revoke {
    credential: Credential,
    #[serde(default)]
    reason: String,
}

pub(super) async fn revoke(client: &Client, mut params: Params) -> MethodResult {
    let Revoke { credential, reason } = params.take_args()?;
    let target = match credential {
        Credential::JoinToken(id) => {
            client.revoke_join_token(id).await?;
            return Ok(json!({}));
        }
        Credential::BearerToken(id) if is_complete_jti(&id) => Target::TokenId(id),
        // The cluster keeps no list of bearer tokens, so it would accept any text.
        Credential::BearerToken(_) => {
            return Err(Problem::invalid("the token ID is incomplete")
                .with_hint("use the ID that was shown when the token was created: its jti claim"));
        }
        Credential::User(name) => Target::User(name),
    };
    client.revoke(v1::RevokeRequest { target: Some(target), expires_at: None, reason }).await?;
    Ok(json!({}))
}
