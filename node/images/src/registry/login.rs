//! Authenticates to a registry, with a password or with a token from the registry's token service.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{
    HeaderValue, Request, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, USER_AGENT},
};
use http_body_util::{BodyExt, Limited};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;

use super::{AGENT, Repository, challenge::Challenge, refusal};
use crate::{Error, Login};

const TOKEN_BYTES_MAX: usize = 256 * 1024;

/// The response of a token service. Old and new services use different field names.
#[derive(Deserialize)]
struct TokenResponse {
    token: Option<String>,
    access_token: Option<String>,
}

impl Repository {
    /// Returns the `Authorization` header that satisfies a challenge.
    pub(super) async fn authorize(
        &self,
        challenge: &Challenge,
        login: Option<&Login>,
    ) -> Result<HeaderValue, Error> {
        match (challenge, login) {
            (Challenge::Basic, Some(login)) => basic_auth_header(login).ok_or_else(|| self.bad_login()),
            (Challenge::Basic, None) => Err(self.denied_error(
                "it requires credentials: set imagePullSecrets in the pod; `bossctl image pull` uses those of `docker login`"
                    .to_owned(),
            )),
            (Challenge::Bearer { realm, service, scope }, _) => {
                let default_scope = format!("repository:{}:pull", self.image.repository());
                let scope = scope.as_deref().unwrap_or(&default_scope);
                let token = self.token(realm, service.as_deref(), scope, login).await?;
                let mut header = HeaderValue::try_from(format!("Bearer {token}"))
                    .map_err(|_| self.registry_error("its token is not a valid header value".to_owned()))?;
                header.set_sensitive(true);
                Ok(header)
            }
        }
    }

    async fn token(
        &self,
        realm: &str,
        service: Option<&str>,
        scope: &str,
        login: Option<&Login>,
    ) -> Result<String, Error> {
        let is_safe =
            realm.starts_with("https://") || (self.is_plain_http && realm.starts_with("http://"));
        if !is_safe {
            let problem = format!("its token service URL {realm:?} is not safe");
            return Err(self.registry_error(problem));
        }
        let mut fields = vec![("scope", scope)];
        fields.extend(service.map(|service| ("service", service)));
        let mut retries = self.retries();
        loop {
            let request = self.build_token_request(realm, &fields, login)?;
            let response = match self.http.send(request).await {
                Ok(response) => response,
                Err(_) if retries.wait(None).await => continue,
                Err(problem) => {
                    return Err(
                        self.registry_error(format!("its token service {realm}: {problem}"))
                    );
                }
            };
            let status = response.status();
            if boss_base::retry::is_transient(status) {
                if retries.wait(Some(response.headers())).await {
                    continue;
                }
                let problem = format!("its token service {realm} responded with {status}");
                return Err(self.registry_error(problem));
            }
            if !status.is_success() {
                let reason = refusal::reason(response).await;
                let is_forbidden = status == StatusCode::FORBIDDEN && !reason.is_empty();
                return Err(match login {
                    Some(_) if !is_forbidden => self.bad_login(),
                    _ => self
                        .denied_error(format!("its token service responded with {status}{reason}")),
                });
            }
            let body = Limited::new(response.into_body(), TOKEN_BYTES_MAX).collect().await;
            let parsed = body.ok().and_then(|body| serde_json::from_slice(&body.to_bytes()).ok());
            let token =
                parsed.and_then(|TokenResponse { token, access_token }| token.or(access_token));
            return token.ok_or_else(|| self.registry_error(format!("{realm} returned no token")));
        }
    }

    fn build_token_request(
        &self,
        realm: &str,
        fields: &[(&str, &str)],
        login: Option<&Login>,
    ) -> Result<Request<Bytes>, Error> {
        let request = Request::builder().header(USER_AGENT, AGENT);
        let built = match login {
            // An identity token is exchanged for a short-lived one.
            Some(Login { username, password }) if username.is_empty() => {
                let grant = [
                    ("grant_type", "refresh_token"),
                    ("client_id", "boss"),
                    ("refresh_token", password),
                ];
                let form = encode(fields.iter().chain(&grant));
                request
                    .method("POST")
                    .uri(realm)
                    .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
                    .body(Bytes::from(form))
            }
            login => {
                let separator = if realm.contains('?') { '&' } else { '?' };
                let mut request =
                    request.uri(format!("{realm}{separator}{}", encode(fields.iter())));
                if let Some(login) = login {
                    let header = basic_auth_header(login).ok_or_else(|| self.bad_login())?;
                    request = request.header(AUTHORIZATION, header);
                }
                request.body(Bytes::new())
            }
        };
        built.map_err(|error| {
            self.registry_error(format!("its token service URL {realm:?} is invalid: {error}"))
        })
    }

    pub(super) fn bad_login(&self) -> Error {
        let username = self.login.as_ref().map(|login| login.username.as_str()).unwrap_or_default();
        let problem =
            format!("the credentials of {username:?} are wrong: check user name and password");
        self.denied_error(problem)
    }
}

fn basic_auth_header(login: &Login) -> Option<HeaderValue> {
    let text = STANDARD.encode(format!("{}:{}", login.username, login.password));
    let mut header = HeaderValue::try_from(format!("Basic {text}")).ok()?;
    header.set_sensitive(true);
    Some(header)
}

fn encode<'f>(fields: impl Iterator<Item = &'f (&'f str, &'f str)>) -> String {
    let pair = |(name, value): &(&str, &str)| {
        format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))
    };
    fields.map(pair).collect::<Vec<_>>().join("&")
}
