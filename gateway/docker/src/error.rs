//! Errors, as the status codes and messages that Docker clients expect.

use std::fmt::Display;

use axum::response::{IntoResponse, Response};
use boss_client::{Error as ApiError, sandbox::Error as SandboxError};
use http::StatusCode;
use serde_json::json;

use crate::response;

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
}

impl Error {
    pub(crate) fn new(status: StatusCode, message: impl Display) -> Self {
        Self { status, message: message.to_string() }
    }

    pub(crate) fn invalid(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn not_found(message: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn conflict(message: impl Display) -> Self {
        Self::new(StatusCode::CONFLICT, message)
    }

    pub(crate) fn internal(message: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// Refuses an option that cannot be honored, by its name in the API.
    pub(crate) fn unsupported(option: impl Display, next_step: impl Display) -> Self {
        Self::invalid(format!("{option} is not supported by Boss: {next_step}"))
    }

    pub(crate) fn is_not_found(&self) -> bool {
        self.status == StatusCode::NOT_FOUND
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        let status = match &error {
            ApiError::NotFound(_) => StatusCode::NOT_FOUND,
            ApiError::Conflict { .. } | ApiError::AlreadyExists(_) | ApiError::Precondition(_) => {
                StatusCode::CONFLICT
            }
            ApiError::Invalid { .. } => StatusCode::BAD_REQUEST,
            ApiError::Forbidden(_) | ApiError::Unauthenticated(_) => StatusCode::FORBIDDEN,
            ApiError::Overloaded(_) | ApiError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        match error.hint() {
            Some(hint) => Self::new(status, format!("{error}; {hint}")),
            None => Self::new(status, &error),
        }
    }
}

impl From<SandboxError> for Error {
    fn from(error: SandboxError) -> Self {
        let general = error.api().cloned().map_or_else(|| Self::internal(&error), Self::from);
        let status = match error {
            SandboxError::NotFound(_) | SandboxError::FileNotFound(_) => StatusCode::NOT_FOUND,
            SandboxError::NotRunning(_) | SandboxError::Suspended(_) => StatusCode::CONFLICT,
            SandboxError::NotADirectory(_) | SandboxError::Archive(_) => StatusCode::BAD_REQUEST,
            _ => general.status,
        };
        Self { status, ..general }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        response::json(self.status, &json!({ "message": self.message }))
    }
}
