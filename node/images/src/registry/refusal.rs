//! Turns a registry's error response into an error that says what to do.

use http::{Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use serde::Deserialize;

use super::{Reply, Repository};
use crate::Error;

const BODY_BYTES_MAX: usize = 64 * 1024;
const REASON_CHARS_MAX: usize = 300;

#[derive(Deserialize)]
struct Body {
    errors: Vec<Item>,
}

#[derive(Deserialize)]
struct Item {
    #[serde(default)]
    message: String,
}

impl Repository {
    pub(super) async fn response_error(&self, Reply { origin, response }: Reply) -> Error {
        let status = response.status();
        let reason = reason(response).await;
        let is_denied = matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN);
        let authorization = self.authorizations().get(&origin).cloned();
        let sent_password =
            authorization.is_some_and(|header| header.as_bytes().starts_with(b"Basic "));
        match (status, &self.login) {
            (StatusCode::NOT_FOUND, _) => {
                Error::NoSuchImage { image: self.image.clone(), hint: "" }
            }
            (StatusCode::TOO_MANY_REQUESTS, _) => {
                self.registry_error(format!("it is rate-limiting requests{reason}: log in, or wait"))
            }
            _ if !is_denied => self.registry_error(format!("it responded with {status}{reason}")),
            _ if !self.is_registry(&origin) => self.denied_by_target(&origin, &reason),
            (StatusCode::FORBIDDEN, None) if !reason.is_empty() => self.denied_error(format!(
                "it responded with {status}{reason}: check the name, or give credentials with imagePullSecrets"
            )),
            // Docker Hub does not distinguish a missing image from a private one.
            (_, None) => Error::NoSuchImage {
                image: self.image.clone(),
                hint: ", or give credentials that may pull it, with imagePullSecrets",
            },
            // Basic authentication is checked on each request, so the password is wrong.
            (StatusCode::UNAUTHORIZED, Some(_)) if sent_password => self.bad_login(),
            (_, Some(login)) => self.denied_error(format!("{:?} may not read it{reason}", login.username)),
        }
    }

    /// Builds the error for a redirect target that denies anonymous access.
    pub(super) fn denied_by_target(&self, origin: &str, reason: &str) -> Error {
        self.denied_error(format!(
            "it redirects to {origin}, which denies anonymous access{reason}, and credentials are never passed on: \
             if the registry has moved, use its new name in the image and in the credentials"
        ))
    }
}

/// The first message in the body as ` (message)`; empty if there is none.
pub(super) async fn reason(response: Response<Incoming>) -> String {
    let body = Limited::new(response.into_body(), BODY_BYTES_MAX).collect().await;
    let body = body.ok().and_then(|body| serde_json::from_slice::<Body>(&body.to_bytes()).ok());
    let first = body.and_then(|body| body.errors.into_iter().next());
    let message = first.map(|item| item.message).unwrap_or_default();
    let text: String = message
        .chars()
        .filter(|character| !character.is_control())
        .take(REASON_CHARS_MAX)
        .collect();
    if text.is_empty() { text } else { format!(" ({text})") }
}
