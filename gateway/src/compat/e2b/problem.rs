//! Errors as E2B's SDKs expect them: they choose the exception by the status, and sometimes by words of the message.

use axum::body::Body;
use boss_client::{
    Error as ApiError,
    sandbox::{Error, NotStartedReason},
};
use http::{Response, StatusCode};
use serde_json::json;

use crate::compat::body;

/// An error response of the E2B API.
#[derive(Debug, Clone)]
pub(super) struct Problem {
    pub(super) status: StatusCode,
    pub(super) message: String,
}

impl Problem {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self { status, message: message.into() }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(super) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    /// Creates the error for an unsupported field, which must not be silently ignored.
    pub(super) fn unsupported(field: &str) -> Self {
        Self::invalid(format!("{field}: Boss does not support it; omit it"))
    }

    /// Creates the error for a request into a sandbox that is dead or paused.
    pub(super) fn gone(cause: impl std::fmt::Display) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, format!("The sandbox was not found: {cause}"))
    }

    /// Converts the error of a request into a sandbox, where 404 refers to a file or a process.
    pub(super) fn in_sandbox(error: Error) -> Self {
        let status = match &error {
            Error::NotFound(_)
            | Error::NotRunning(_)
            | Error::Suspended(_)
            | Error::Infrastructure(_) => return Self::gone(error),
            // A sandbox token is revoked with its pod.
            Error::PermissionDenied(ApiError::Unauthenticated(detail))
                if detail.reason == "CREDENTIALS_REVOKED" =>
            {
                return Self::gone("it was deleted, or its token was revoked");
            }
            Error::FileNotFound(_) | Error::CommandNotFound(_) | Error::CommandFinished(_) => {
                StatusCode::NOT_FOUND
            }
            Error::FileExists(_) => StatusCode::CONFLICT,
            Error::IsADirectory(_) | Error::NotADirectory(_) | Error::InputClosed(_) => {
                StatusCode::BAD_REQUEST
            }
            Error::FilePermissionDenied(_) => StatusCode::FORBIDDEN,
            Error::NoSpace(_) => StatusCode::INSUFFICIENT_STORAGE,
            _ => return error.into(),
        };
        Self::new(status, error.to_string())
    }

    pub(super) fn into_response(self) -> Response<Body> {
        let problem = json!({ "code": self.status.as_u16(), "message": self.message });
        let mut response = body::reply(self.status, &problem);
        if self.status == StatusCode::TOO_MANY_REQUESTS {
            let seconds = super::queue::RETRY_AFTER_SECONDS;
            response.headers_mut().insert(http::header::RETRY_AFTER, seconds.into());
        }
        response
    }
}

/// Converts the error messages of [`body`].
impl From<String> for Problem {
    fn from(message: String) -> Self {
        Self::invalid(message)
    }
}

impl From<ApiError> for Problem {
    fn from(error: ApiError) -> Self {
        Self::new(status_of(&error), error.to_string())
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let status = match &error {
            Error::NotStarted(cause) if cause.reason == NotStartedReason::Image => {
                StatusCode::NOT_FOUND
            }
            // Retries would keep the source, and so block the other forks.
            Error::Api(ApiError::Overloaded(detail)) if detail.reason == "QUEUE_DEADLOCK" => {
                StatusCode::CONFLICT
            }
            Error::NotRunning(_) | Error::Suspended(_) => StatusCode::CONFLICT,
            Error::Infrastructure(_) => StatusCode::NOT_FOUND,
            Error::TimedOut(_) => StatusCode::GATEWAY_TIMEOUT,
            _ => error.api().map_or(StatusCode::INTERNAL_SERVER_ERROR, status_of),
        };
        Self::new(status, error.to_string())
    }
}

fn status_of(error: &ApiError) -> StatusCode {
    match error {
        ApiError::NotFound(_) => StatusCode::NOT_FOUND,
        ApiError::Conflict { .. } | ApiError::AlreadyExists(_) => StatusCode::CONFLICT,
        ApiError::Invalid { .. } | ApiError::Precondition(_) => StatusCode::BAD_REQUEST,
        ApiError::Forbidden(_) => StatusCode::FORBIDDEN,
        ApiError::Unauthenticated(_) => StatusCode::UNAUTHORIZED,
        ApiError::Overloaded(_) => StatusCode::TOO_MANY_REQUESTS,
        ApiError::Unavailable(_) | ApiError::Timeout(_) => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
