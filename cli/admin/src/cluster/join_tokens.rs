//! `bossctl cluster join-token`: creates, lists and revokes join tokens. A token is shown only
//! once, when it is created.

use std::path::PathBuf;

use boss_gateway::tokens::{JOIN_TOKEN_HEADERS, join_token_cells};
use boss_proto::v1;
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output, terminal};

use super::write_private;

pub(super) async fn run(args: args::JoinToken, session: &Session) -> Result<Exit, Failure> {
    match args {
        args::JoinToken::Create { ttl, replaces, out } => {
            let ttl_seconds = u32::try_from(ttl.as_secs()).unwrap_or(u32::MAX);
            let replaces_server_id = replaces.unwrap_or_default();
            let request =
                v1::CreateJoinTokenRequest { ttl_seconds, replaces_server_id, node: None };
            create(request, out, session).await
        }
        args::JoinToken::List => list(session).await,
        args::JoinToken::Revoke { id } => revoke(&id, session).await,
    }
}

/// Revokes a token, so that it can no longer be used to join.
pub(crate) async fn revoke(id: &str, session: &Session) -> Result<Exit, Failure> {
    let revoked = session.client.revoke_join_token(id.to_owned()).await;
    revoked.map_err(|error| {
        Failure::from_client(format!("cannot revoke join token {id}"), &error)
            .with_hint("bossctl cluster join-token list")
    })?;
    terminal::print(&format!("join token {} revoked\n", output::clean(id)));
    Ok(Exit::Ok)
}

/// Creates a token and prints it, or writes it to a file that only its owner can read.
pub(crate) async fn create(
    request: v1::CreateJoinTokenRequest,
    out: Option<PathBuf>,
    session: &Session,
) -> Result<Exit, Failure> {
    let created = session.client.create_join_token(request).await;
    let created = created.map_err(|error| {
        Failure::from_client("cannot create a join token", &error).with_hint(
            "bossctl cluster members lists the servers, and bossctl cluster join-token list lists the tokens",
        )
    })?;
    match out {
        None => terminal::print(&format!("{}\n", created.token)),
        Some(path) => write_private(&path, &created.token)?,
    }
    Ok(Exit::Ok)
}

/// Prints a table of the stored tokens.
pub(crate) async fn list(session: &Session) -> Result<Exit, Failure> {
    let tokens = session.client.join_tokens().await;
    let tokens =
        tokens.map_err(|error| Failure::from_client("cannot list join tokens", &error))?.tokens;
    let rows: Vec<_> = tokens.iter().map(join_token_cells).collect();
    terminal::print(&output::plain(&JOIN_TOKEN_HEADERS, &rows));
    Ok(Exit::Ok)
}
