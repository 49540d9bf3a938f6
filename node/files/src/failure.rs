//! Maps OS errors to the failure reasons of the file API.

use std::io::{self, ErrorKind};

use crate::messages::Failure;

const OTHER: &str = "FILE_ERROR";

impl Failure {
    pub(crate) fn new(subject: &str, error: &io::Error) -> Self {
        let reason = match error.kind() {
            ErrorKind::NotFound => "FILE_NOT_FOUND",
            ErrorKind::AlreadyExists => "FILE_EXISTS",
            ErrorKind::IsADirectory => "IS_A_DIRECTORY",
            ErrorKind::NotADirectory => "NOT_A_DIRECTORY",
            ErrorKind::DirectoryNotEmpty => "DIRECTORY_NOT_EMPTY",
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => "FILE_PERMISSION_DENIED",
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => "NO_SPACE",
            _ => OTHER,
        };
        Self { reason: reason.to_owned(), message: format!("{subject}: {error}") }
    }

    pub(crate) fn from_enter_error(error: &io::Error) -> Self {
        let reason = if error.kind() == ErrorKind::NotConnected { "NOT_RUNNING" } else { OTHER };
        Self { reason: reason.to_owned(), message: format!("cannot enter the sandbox: {error}") }
    }
}
