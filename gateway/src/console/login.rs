//! The methods that need no session: the current user, login with a token or through the identity
//! provider, and logout.

use std::{path::Path, time::Duration};

use axum::body::Body;
use boss_base::version;
use boss_client::{Caller, Client, Error};
use boss_proto::{
    limits::{MESSAGE_WAIT_MAX, TOKEN_BYTES_MAX, TOKEN_LIFETIME_MAX},
    v1::{self, revoke_request::Target},
};
use http::{Response, StatusCode, header, request::Parts};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{
    Access, Console,
    params::Params,
    problem::Problem,
    reply,
    session::{self, Session},
};
use crate::{
    login::{self, code::Verifier, web::HttpClient},
    origin,
};

pub(super) const METHODS: [&str; 5] = ["session", "login", "login.start", "login.finish", "logout"];
const BODY_BYTES_MAX: usize = 2 * TOKEN_BYTES_MAX;
/// The maximum number of concurrent requests to the provider, which unauthenticated callers can
/// trigger.
const REQUESTS_MAX: usize = 16;
/// How long to wait for a permit for such a request.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The OpenID Connect provider at which users log in.
pub struct IdentityProvider {
    issuer: String,
    client_id: String,
    scope: String,
    /// The HTTP client, or the error in building it. An unusable CA file fails console logins, not
    /// the whole server.
    http: Result<HttpClient, String>,
    permits: Semaphore,
}

impl IdentityProvider {
    /// Creates the provider. Without `ca`, its certificate is verified against the system trust
    /// store.
    #[must_use]
    pub fn new(issuer: &str, client_id: &str, scope: Option<&str>, ca: Option<&Path>) -> Self {
        Self {
            issuer: issuer.to_owned(),
            client_id: client_id.to_owned(),
            scope: scope.unwrap_or(login::SCOPE_DEFAULT).to_owned(),
            http: HttpClient::new(ca).map_err(|error| error.to_string()),
            permits: Semaphore::new(REQUESTS_MAX),
        }
    }

    async fn acquire(
        &self,
    ) -> Result<(&HttpClient, login::Client<'_>, SemaphorePermit<'_>), Problem> {
        let http = self.http.as_ref().map_err(provider_error)?;
        let Ok(Ok(permit)) = tokio::time::timeout(PERMIT_TIMEOUT, self.permits.acquire()).await
        else {
            let message = "too many logins are in progress: try again in a moment";
            return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, message));
        };
        let client =
            login::Client { issuer: &self.issuer, client_id: &self.client_id, scope: &self.scope };
        Ok((http, client, permit))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TokenLogin {
    token: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Callback {
    code: String,
    state: String,
    verifier: String,
}

pub(super) async fn serve(
    console: &Console,
    method: &str,
    mut request: Parts,
    body: Body,
) -> Result<Response<Body>, Problem> {
    let read = tokio::time::timeout(MESSAGE_WAIT_MAX, axum::body::to_bytes(body, BODY_BYTES_MAX));
    let Ok(Ok(text)) = read.await else {
        let message = format!("the body is incomplete, or has more than {BODY_BYTES_MAX} bytes");
        return Err(Problem::invalid(message));
    };
    let mut params = Params::parse(&text)?;
    match (method, &console.0.access) {
        ("session", _) => Ok(reply(StatusCode::OK, &describe(console, &mut request).await?)),
        (_, Access::Owner { .. }) => {
            Err(Problem::invalid("this console uses the credential of bossctl, and has no login"))
        }
        ("logout", _) => log_out(console, &mut request).await,
        ("login", _) => {
            let token = params.take_args::<TokenLogin>()?.token.trim().to_owned();
            start_session(console, &mut request, Session { token, owns_token: false }).await
        }
        (_, Access::Login(None)) => Err(Problem::invalid("this cluster has no identity provider")
            .with_hint("log in with a token, or set auth.oidc on the servers")),
        ("login.start", Access::Login(Some(provider))) => {
            let (http, client, _permit) = provider.acquire().await?;
            let verifier = Verifier::random()?;
            let redirect_uri = redirect_uri(&request);
            let url = verifier.authorization_url(http, &client, &redirect_uri).await;
            let url = url.map_err(provider_error)?;
            Ok(reply(StatusCode::OK, &json!({ "url": url, "verifier": verifier.0 })))
        }
        (_, Access::Login(Some(provider))) => {
            let token = redeem(console, provider, &request, params.take_args()?).await?;
            start_session(console, &mut request, Session { token, owns_token: true }).await
        }
    }
}

async fn describe(console: &Console, request: &mut Parts) -> Result<Value, Problem> {
    let user = match console.authenticate(request, false).await {
        Ok((client, _)) => client.who_am_i().await.map_err(Problem::from),
        Err(problem) => Err(problem),
    };
    let user = match user {
        Err(problem) if problem.code == StatusCode::UNAUTHORIZED => None,
        user => Some(user?),
    };
    let (local, provider, namespace) = match &console.0.access {
        Access::Owner { namespace } => (true, false, namespace.as_str()),
        Access::Login(provider) => (false, provider.is_some(), "default"),
    };
    let version = if user.is_some() { version::with_commit() } else { "" };
    Ok(json!({
        "local": local, "provider": provider, "namespace": namespace, "version": version, "user": user,
    }))
}

/// Verifies the token, and returns the session to the browser.
async fn start_session(
    console: &Console,
    request: &mut Parts,
    session: Session,
) -> Result<Response<Body>, Problem> {
    session.authorize(request)?;
    let user = client_of(console, request).who_am_i().await?;
    let seconds = match user.expires_at {
        0 => TOKEN_LIFETIME_MAX.as_secs(),
        at => at.saturating_sub(console.config().clock.unix_seconds()),
    };
    let (key, ciphertext) = session.seal()?;
    let mut response = reply(StatusCode::OK, &json!({ "session": ciphertext }));
    response.headers_mut().insert(header::SET_COOKIE, session::cookie(request, &key, seconds)?);
    Ok(response)
}

/// Exchanges the provider's authorization code for a cluster token.
async fn redeem(
    console: &Console,
    provider: &IdentityProvider,
    request: &Parts,
    Callback { code, state, verifier }: Callback,
) -> Result<String, Problem> {
    let verifier = Verifier(verifier);
    if verifier.state() != state {
        let problem = Problem::invalid("this login was not started in this browser tab");
        return Err(problem.with_hint("log in again"));
    }
    let (http, client, _permit) = provider.acquire().await?;
    let redirect_uri = redirect_uri(request);
    let redeemed = verifier.redeem(http, &client, &redirect_uri, &code).await;
    let login::LoginResult { id_token, nonce } = redeemed.map_err(provider_error)?;
    let exchange = v1::ExchangeTokenRequest { id_token, nonce, lifetime_seconds: 0 };
    Ok(client_of(console, request).exchange_token(exchange).await?.token)
}

/// Logs out. The cookie is deleted even if the token cannot be revoked.
async fn log_out(console: &Console, request: &mut Parts) -> Result<Response<Body>, Problem> {
    let mut response = reply(StatusCode::OK, &json!({}));
    if let Some(session) =
        Session::from_request(request, false).ok().filter(|current| current.owns_token)
    {
        session.authorize(request)?;
        let target = Some(Target::Own(v1::OwnCredential {}));
        let revoke =
            v1::RevokeRequest { target, expires_at: None, reason: "logged out".to_owned() };
        match client_of(console, request).revoke(revoke).await {
            Ok(_) | Err(Error::Unauthenticated(_)) => {}
            Err(error) => response = Problem::from(error).into_response(),
        }
    }
    response.headers_mut().insert(header::SET_COOKIE, session::cookie(request, "", 0)?);
    Ok(response)
}

/// Returns a client with the request's address and `Authorization` header.
fn client_of(console: &Console, request: &Parts) -> Client {
    let authorization = request.headers.get(header::AUTHORIZATION).cloned();
    let extensions = request.extensions.clone();
    console.config().client.for_caller(Caller { authorization, extensions })
}

/// Returns the redirect URI, which must be registered with the provider.
fn redirect_uri(request: &Parts) -> String {
    format!("https://{}/ui/callback", origin::authority(request).unwrap_or_default())
}

fn provider_error(error: impl std::fmt::Display) -> Problem {
    Problem::new(
        StatusCode::BAD_GATEWAY,
        format!("cannot log in at the identity provider: {error}"),
    )
}
