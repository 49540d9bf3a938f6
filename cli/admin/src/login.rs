//! `bossctl login`, `bossctl logout` and `bossctl auth fetch-keys`. Tokens are written straight to
//! a file that only its owner can read, and never appear on a command line, on standard output or
//! in a log.

use std::{fs, path::Path};

use boss_base::{files, text};
use boss_client::{Client, Credentials, Source};
use boss_gateway::login::{self, LoginResult, SCOPE_DEFAULT, device::Grant};
use boss_proto::v1::{self, OwnCredential, revoke_request::Target};
use bossctl_args as args;
use bossctl_bootstrap::context::{self, Contexts, Provider};
use bossctl_runtime::{
    Exit, Failure, Global, SelectedContext, Session, chain,
    output::{clean, rfc3339},
    terminal,
};

const ACTION: &str = "cannot log in";

pub(super) async fn login(args: &args::Login, global: &Global) -> Result<Exit, Failure> {
    let selected = SelectedContext::load(global)?;
    let token = match (&args.token_file, &selected.context.provider) {
        (Some(file), _) => read_token_file(file)?,
        (None, Some(provider)) => log_in_with_provider(args, provider, &selected, global).await?,
        (None, None) => return Err(no_provider(&selected.name)),
    };
    let client = selected.client_with(global, Credentials::Token(Source::Inline(token.clone())))?;
    let identity = terminal::with_spinner("checking your identity", client.who_am_i()).await;
    let identity = identity.map_err(|error| Failure::from_client(ACTION, &error))?;
    if identity.method != "token" {
        return Err(Failure::new(
            Exit::Failed,
            ACTION,
            format!("the servers authenticated you as {}", clean(&identity.username)),
        ));
    }
    Contexts::save_token(&selected.path, &selected.name, &token)?;
    let expiry = rfc3339(i64::try_from(identity.expires_at).unwrap_or(i64::MAX));
    terminal::print(&format!("logged in as {} until {expiry}\n", clean(&identity.username)));
    Ok(Exit::Ok)
}

/// Reads a token from a file.
fn read_token_file(file: &Path) -> Result<String, Failure> {
    context::require_private(file)?;
    let text = files::read_bounded(file, boss_base::jwt::TOKEN_BYTES_MAX)
        .and_then(|bytes| text::decode(bytes).map_err(std::io::Error::other));
    let text =
        text.map_err(|error| Failure::bad_input(ACTION, format!("{}: {error}", file.display())))?;
    match text.trim() {
        "" => Err(Failure::bad_input(ACTION, format!("{} is empty", file.display()))),
        token => Ok(token.to_owned()),
    }
}

fn no_provider(name: &str) -> Failure {
    Failure::bad_input(ACTION, format!("context {name} has no identity provider")).with_hint(format!(
        "bossctl context set {name} --issuer URL --client-id ID, or bossctl login --token-file FILE"
    ))
}

/// Logs in at the identity provider, and exchanges its ID token for a token of the cluster.
async fn log_in_with_provider(
    args: &args::Login,
    provider: &Provider,
    selected: &SelectedContext,
    global: &Global,
) -> Result<String, Failure> {
    let oidc_client = login::Client {
        issuer: &provider.issuer,
        client_id: &provider.client_id,
        scope: provider.scope.as_deref().unwrap_or(SCOPE_DEFAULT),
    };
    let http = login::http_client(provider.ca.as_deref()).map_err(provider_failure)?;
    let LoginResult { id_token, nonce } =
        login::log_in(&http, oidc_client, print_instructions).await.map_err(provider_failure)?;
    let seconds =
        args.lifetime.map_or(0, |lifetime| u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX));
    let request = v1::ExchangeTokenRequest { id_token, nonce, lifetime_seconds: seconds };
    let client = selected.client_with(global, Credentials::Anonymous)?;
    let response = terminal::with_spinner("logging in", client.exchange_token(request)).await;
    Ok(response.map_err(|error| Failure::from_client(ACTION, &error))?.token)
}

/// Prints the login instructions on standard error, because standard output is reserved for the
/// result.
fn print_instructions(grant: &Grant) {
    let code = clean(grant.user_code());
    let uri = clean(grant.verification_uri());
    terminal::note(&match grant.verification_uri_complete() {
        Some(complete) => {
            format!("open {} in a browser and compare the code: {code}", clean(complete))
        }
        None => format!("open {uri} in a browser and type the code: {code}"),
    });
}

pub(super) async fn logout(global: &Global) -> Result<Exit, Failure> {
    let selected = SelectedContext::load(global)?;
    let revoked = revoke_own_credential(&Session::open(global)?.client).await;
    match &revoked {
        // A credential that the servers already reject needs no revocation.
        Ok(()) | Err(boss_client::Error::Unauthenticated(_)) => {
            Contexts::delete_token(&selected.path, &selected.name)?
        }
        Err(_) => {}
    }
    revoked.map_err(|error| Failure::from_client("cannot log out", &error))?;
    terminal::print("logged out: this context's token or certificate is no longer valid\n");
    Ok(Exit::Ok)
}

async fn revoke_own_credential(client: &Client) -> Result<(), boss_client::Error> {
    let target = Some(Target::Own(OwnCredential {}));
    let request = v1::RevokeRequest { target, expires_at: None, reason: "logged out".to_owned() };
    terminal::with_spinner("revoking", client.revoke(request)).await.map(drop)
}

pub(super) async fn fetch_keys(args: &args::FetchKeys) -> Result<Exit, Failure> {
    let http = login::http_client(args.issuer_ca.as_deref()).map_err(provider_failure)?;
    let keys = terminal::with_spinner(
        "querying the identity provider",
        login::fetch_keys(&http, &args.issuer),
    )
    .await
    .map_err(provider_failure)?;
    let is_unchanged = fs::read(&args.out).is_ok_and(|before| before == keys);
    if !is_unchanged {
        files::write_atomic(&args.out, &keys, files::PUBLIC).map_err(|error| {
            Failure::new(
                Exit::Failed,
                "cannot write the keys",
                format!("{}: {error}", args.out.display()),
            )
        })?;
    }
    let status = if is_unchanged { "are unchanged" } else { "were written" };
    terminal::print(&format!("the keys of {} {status}\n", clean(&args.issuer)));
    Ok(Exit::Ok)
}

fn provider_failure(error: login::Error) -> Failure {
    use login::{Error, device::ProviderError, web};
    let (exit, hint) = match &error {
        Error::Web(web::Error::InvalidUrl { .. }) => {
            (Exit::BadInput, "bossctl context set NAME --issuer URL")
        }
        Error::Web(web::Error::CaBundle { .. }) => {
            (Exit::BadInput, "specify a file with --issuer-ca")
        }
        Error::Web(web::Error::Unreachable { .. }) => {
            (Exit::Unavailable, "check the provider's address")
        }
        Error::Web(web::Error::Untrusted { .. }) => {
            (Exit::Forbidden, "specify the CA of the provider's certificate with --issuer-ca")
        }
        Error::Provider(ProviderError::Denied) => {
            (Exit::Forbidden, "contact the provider's administrator")
        }
        Error::Provider(ProviderError::Expired) => {
            (Exit::Unavailable, "run bossctl login again to get a new code")
        }
        Error::Provider(ProviderError::IssuerMismatch { .. }) => {
            (Exit::BadInput, "use that name as the issuer")
        }
        Error::Provider(_) | Error::Keys(_) => {
            (Exit::Failed, "contact the provider's administrator")
        }
    };
    Failure::new(exit, "identity provider request failed", clean(&chain(&error))).with_hint(hint)
}
