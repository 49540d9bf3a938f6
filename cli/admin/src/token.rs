//! `bossctl token` and `bossctl auth revoke-subject`: creates, lists and revokes bearer tokens and
//! join tokens.

use boss_base::files;
use boss_client::{Error, Sandbox};
use boss_gateway::tokens::is_complete_jti;
use boss_proto::v1::{
    self, TokenServiceAccount, TokenUser, create_token_request::Subject, revoke_request::Target,
};
use bossctl_args as args;
use bossctl_runtime::{Exit, Failure, Session, output, terminal};

use crate::{
    cluster::join_tokens,
    id_prefix::{self, PrefixError},
};

pub(super) async fn run(args: args::Tokens, session: &Session) -> Result<Exit, Failure> {
    match args {
        args::Tokens::Create(args) => create(args, session).await,
        args::Tokens::List => join_tokens::list(session).await,
        args::Tokens::Revoke(args) => revoke_token(args, session).await,
    }
}

/// Revokes a token. An id that matches no join token is taken to be a bearer token's. The cluster
/// keeps no list of bearer tokens, so that id must be complete: revoking a prefix would report
/// success while the token stayed valid.
async fn revoke_token(args: args::RevokeToken, session: &Session) -> Result<Exit, Failure> {
    let args::RevokeToken { id, reason } = args;
    let tokens = match session.client.join_tokens().await {
        Ok(response) => response.tokens,
        // A user who may not list join tokens can still revoke a bearer token.
        Err(Error::Forbidden(_)) => Vec::new(),
        Err(error) => return Err(Failure::from_client("cannot revoke the token", &error)),
    };
    let ids: Vec<&str> = tokens.iter().map(|token| &*token.id).collect();
    match id_prefix::find(&id, &ids) {
        Ok(full_id) => return join_tokens::revoke(full_id, session).await,
        Err(PrefixError::Unknown) if is_complete_jti(&id) => {}
        Err(error) => {
            let action = format!("cannot revoke token {:?}", output::clean(&id));
            return Err(Failure::new(Exit::NotFound, action, error).with_hint(
                "bossctl token list shows join tokens; a bearer token needs its complete jti",
            ));
        }
    }
    revoke(session, Target::TokenId(id.clone()), reason).await?;
    terminal::print(&format!("token {} is revoked\n", output::clean(&id)));
    Ok(Exit::Ok)
}

async fn create(args: args::CreateToken, session: &Session) -> Result<Exit, Failure> {
    if let Some(name) = args.service_account.clone() {
        let namespace = session.namespace.clone();
        let pod_name = args.pod.clone().unwrap_or_default();
        let account = TokenServiceAccount { namespace, name, pod_name, pod_uid: String::new() };
        return create_bearer(Subject::ServiceAccount(account), args, session).await;
    }
    if let Some(name) = args.user.clone() {
        let user = TokenUser { name, groups: args.group.clone() };
        return create_bearer(Subject::User(user), args, session).await;
    }
    if let Some(pod) = &args.sandbox {
        let signed =
            Sandbox::named(&session.client, &session.namespace, pod).token(args.expires).await;
        let signed =
            signed.map_err(|error| Failure::from_sandbox("cannot create a token", &error))?;
        return show(signed.token.unwrap_or_default(), args);
    }
    let node = args.for_nodes.then(|| v1::NodeScope {
        name: args.name.clone().unwrap_or_default(),
        name_prefix: args.name_prefix.clone().unwrap_or_default(),
        uses_max: args.uses,
        ..v1::NodeScope::default()
    });
    let request = v1::CreateJoinTokenRequest {
        ttl_seconds: u32::try_from(args.expires.as_secs()).unwrap_or(u32::MAX),
        replaces_server_id: args.replaces.unwrap_or_default(),
        node,
    };
    join_tokens::create(request, args.out, session).await
}

/// Creates a bearer token for a service account or a user.
async fn create_bearer(
    subject: Subject,
    args: args::CreateToken,
    session: &Session,
) -> Result<Exit, Failure> {
    let lifetime_seconds = u32::try_from(args.expires.as_secs()).unwrap_or(u32::MAX);
    let request = v1::CreateTokenRequest {
        subject: Some(subject),
        lifetime_seconds,
        audience: String::new(),
    };
    let response =
        terminal::with_spinner("requesting a token", session.client.create_token(request)).await;
    let response =
        response.map_err(|error| Failure::from_client("cannot create a token", &error))?;
    show(response, args)
}

fn show(response: v1::CreateTokenResponse, args: args::CreateToken) -> Result<Exit, Failure> {
    let expiry = response.expires_at.map_or_else(String::new, |at| output::rfc3339(at.seconds));
    terminal::note(&format!("token {}, valid until {expiry}", response.token_id));
    match args.out {
        None => terminal::print(&format!("{}\n", response.token)),
        Some(path) => files::write_atomic(&path, response.token.as_bytes(), files::PRIVATE)
            .map_err(|error| {
                Failure::new(
                    Exit::Failed,
                    "cannot write the token",
                    format!("{}: {error}", path.display()),
                )
            })?,
    }
    Ok(Exit::Ok)
}

pub(super) async fn revoke_subject(
    args: &args::RevokeSubject,
    session: &Session,
) -> Result<Exit, Failure> {
    let response = revoke(session, Target::User(args.user.clone()), args.reason.clone()).await?;
    let since = response
        .revocation
        .and_then(|revocation| revocation.spec)
        .map_or(0, |spec| spec.generation);
    let since = output::rfc3339(i64::try_from(since).unwrap_or(i64::MAX));
    let user = output::clean(&args.user);
    terminal::print(&format!(
        "revoked all tokens and certificates of {user} issued before {since}\n"
    ));
    Ok(Exit::Ok)
}

async fn revoke(
    session: &Session,
    target: Target,
    reason: String,
) -> Result<v1::RevokeResponse, Failure> {
    let request = v1::RevokeRequest { target: Some(target), expires_at: None, reason };
    let response = terminal::with_spinner("revoking", session.client.revoke(request)).await;
    response.map_err(|error| Failure::from_client("cannot revoke the credential", &error))
}
