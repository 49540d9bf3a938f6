//! The errors of sandbox operations, organized by what the caller should do next. A non-zero exit
//! code is not an error.

use std::io;

use boss_base::archive;
use boss_proto::{commands, streams::PORT_CLOSED};

use super::legacy;
use crate::{Detail, Error as ApiError};

const NODE_REFUSED: &str = "NODE_REFUSED";
const POD_ENDED: &str = "POD_ENDED";

/// The error of a sandbox operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The pod does not exist, or has no such container.
    #[error(transparent)]
    NotFound(ApiError),
    /// The container is not running.
    #[error(transparent)]
    NotRunning(ApiError),
    /// The pod was explicitly suspended. Call [`Sandbox::resume`](super::Sandbox::resume).
    #[error(transparent)]
    Suspended(ApiError),
    /// The sandbox has terminated or is unreachable, for a reason other than its program.
    #[error(transparent)]
    Infrastructure(super::Failure),
    /// Nothing in the pod listens on the port.
    #[error(transparent)]
    PortClosed(ApiError),
    /// There is no such file or directory in the sandbox.
    #[error(transparent)]
    FileNotFound(ApiError),
    /// The path already exists in the sandbox.
    #[error(transparent)]
    FileExists(ApiError),
    /// The path names a directory, and a file was expected.
    #[error(transparent)]
    IsADirectory(ApiError),
    /// The path, or one of its parents, is not a directory.
    #[error(transparent)]
    NotADirectory(ApiError),
    /// The directory is not empty.
    #[error(transparent)]
    DirectoryNotEmpty(ApiError),
    /// The container's user lacks a permission on the file, or its file system is read-only.
    #[error(transparent)]
    FilePermissionDenied(ApiError),
    /// A file system of the sandbox or its node is full.
    #[error(transparent)]
    NoSpace(ApiError),
    /// The container has no record of the command.
    #[error(transparent)]
    CommandNotFound(ApiError),
    /// The id has been used with other arguments, or by a command whose record is no longer kept.
    #[error(transparent)]
    CommandExists(ApiError),
    /// The command has finished, and accepts no more input or signals.
    #[error(transparent)]
    CommandFinished(ApiError),
    /// The command has no standard input, or it has been closed.
    #[error(transparent)]
    InputClosed(ApiError),
    /// The server or the node is unreachable. A command that had started may still be running.
    #[error(transparent)]
    ConnectionLost(ApiError),
    /// The caller is not authenticated, or lacks a permission or has lost it.
    #[error(transparent)]
    PermissionDenied(ApiError),
    /// Any other error from the cluster.
    #[error(transparent)]
    Api(ApiError),
    /// The pod will not start without intervention.
    #[error(transparent)]
    NotStarted(NotStarted),
    /// The pod has exited, and cannot run again.
    #[error("{0}")]
    NotRestartable(String),
    /// The pod has terminated without a known exit code.
    #[error("it has no exit code: {0}")]
    NoExitCode(String),
    /// A wait timed out. The awaited event may still happen.
    #[error("{0}")]
    TimedOut(String),
    /// The output or the file is larger than the caller's limit.
    #[error("size exceeds the limit of {limit} bytes: raise the limit, or use a stream")]
    TooLarge {
        /// The limit, in bytes.
        limit: usize,
    },
    /// A part of a command's output is no longer retained.
    #[error(
        "{bytes} bytes of the output are no longer retained: follow the command to read the rest"
    )]
    OutputLost {
        /// The number of bytes lost.
        bytes: u64,
    },
    /// A file on this machine, or an archive, cannot be read or written.
    #[error(transparent)]
    Archive(#[from] archive::Error),
    /// The caller cancelled the operation.
    #[error("the operation was cancelled")]
    Cancelled,
}

/// The error for a pod that will not start or become ready.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct NotStarted {
    /// The machine-readable reason.
    pub reason: NotStartedReason,
    /// The human-readable message, which comes from the cluster.
    pub message: String,
    /// The exit code: 127 if the command was not found, 126 if it cannot be executed, or else the
    /// program's own.
    pub exit_code: Option<u8>,
}

/// The reason why a pod does not start or become ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotStartedReason {
    /// No node currently fits.
    Unschedulable,
    /// The image cannot be pulled.
    Image,
    /// The configuration is invalid, such as a reference to a missing Secret or ConfigMap.
    Configuration,
    /// The node cannot set up the pod's network.
    Network,
    /// The sandbox or its command could not be started.
    Failed,
    /// The pod has run and exited.
    Exited,
    /// The pod is stopped, or was explicitly suspended.
    Stopped,
}

impl Error {
    /// Returns the cluster's error, if that is the cause.
    #[must_use]
    pub fn api(&self) -> Option<&ApiError> {
        match self {
            Self::NotFound(error)
            | Self::NotRunning(error)
            | Self::Suspended(error)
            | Self::PortClosed(error)
            | Self::FileNotFound(error)
            | Self::FileExists(error)
            | Self::IsADirectory(error)
            | Self::NotADirectory(error)
            | Self::DirectoryNotEmpty(error)
            | Self::FilePermissionDenied(error)
            | Self::NoSpace(error)
            | Self::CommandNotFound(error)
            | Self::CommandExists(error)
            | Self::CommandFinished(error)
            | Self::InputClosed(error)
            | Self::ConnectionLost(error)
            | Self::PermissionDenied(error)
            | Self::Api(error) => Some(error),
            Self::NotStarted(_)
            | Self::NotRestartable(_)
            | Self::NoExitCode(_)
            | Self::Infrastructure(_)
            | Self::TimedOut(_)
            | Self::TooLarge { .. }
            | Self::OutputLost { .. }
            | Self::Archive(_)
            | Self::Cancelled => None,
        }
    }

    /// Whether the same operation may succeed shortly.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(
            self.api(),
            Some(ApiError::Unavailable(_) | ApiError::Timeout(_) | ApiError::Overloaded(_))
        )
    }

    /// Extracts the sandbox error from an I/O error of a [`Reader`](super::Reader).
    #[must_use]
    pub fn of_io(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    pub(super) fn is_from_node(&self) -> bool {
        self.api().is_some_and(|error| error.detail().reason == NODE_REFUSED)
    }

    pub(super) fn deleted() -> Self {
        Self::NotFound(ApiError::NotFound(Detail::new("it has been deleted")))
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::Api(ApiError::Invalid { detail: Detail::new(message), field: String::new() })
    }

    /// Whether a pause that Boss has chosen has interrupted an upload, and has ended.
    pub(super) fn is_interrupted_upload(&self) -> bool {
        matches!(self, Self::ConnectionLost(error) if error.detail().message.contains(commands::UPLOAD_INTERRUPTED))
    }

    /// Converts the error of a copy. `ENOENT` becomes `FileNotFound`, because in a copy it refers
    /// to the path that the caller requested.
    pub(super) fn from_copy(error: ApiError) -> Self {
        let Detail { reason, message, .. } = error.detail();
        if reason == NODE_REFUSED && legacy::is_file_missing(message) {
            return Self::FileNotFound(error);
        }
        error.into()
    }
}

impl From<ApiError> for Error {
    fn from(error: ApiError) -> Self {
        let Detail { reason, message, .. } = error.detail();
        let variant = match (&error, reason.as_str()) {
            (_, POD_ENDED) => Self::NotRunning,
            (_, PORT_CLOSED) => Self::PortClosed,
            (_, NODE_REFUSED | commands::NOT_RUNNING) if legacy::is_suspended(message) => {
                Self::Suspended
            }
            (_, commands::NOT_RUNNING) => Self::NotRunning,
            (_, commands::FILE_NOT_FOUND) => Self::FileNotFound,
            (_, commands::FILE_EXISTS) => Self::FileExists,
            (_, commands::IS_A_DIRECTORY) => Self::IsADirectory,
            (_, commands::NOT_A_DIRECTORY) => Self::NotADirectory,
            (_, commands::DIRECTORY_NOT_EMPTY) => Self::DirectoryNotEmpty,
            (_, commands::FILE_PERMISSION_DENIED) => Self::FilePermissionDenied,
            (_, commands::NO_SPACE) => Self::NoSpace,
            (_, commands::COMMAND_NOT_FOUND) => Self::CommandNotFound,
            (_, commands::COMMAND_EXISTS) => Self::CommandExists,
            (_, commands::COMMAND_FINISHED) => Self::CommandFinished,
            (_, commands::INPUT_CLOSED) => Self::InputClosed,
            (_, NODE_REFUSED) if legacy::is_port_closed(message) => Self::PortClosed,
            (ApiError::Precondition(_), _) | (_, NODE_REFUSED)
                if legacy::is_not_running(message) =>
            {
                Self::NotRunning
            }
            (_, NODE_REFUSED) => Self::Api,
            (ApiError::NotFound(_), _) => Self::NotFound,
            (ApiError::Forbidden(_) | ApiError::Unauthenticated(_), _) => Self::PermissionDenied,
            (ApiError::Unavailable(_), "" | "UNAVAILABLE") | (ApiError::Timeout(_), _) => {
                Self::ConnectionLost
            }
            _ => Self::Api,
        };
        variant(error)
    }
}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::NotFound(_) | Error::FileNotFound(_) | Error::CommandNotFound(_) => {
                io::ErrorKind::NotFound
            }
            Error::FileExists(_) | Error::CommandExists(_) => io::ErrorKind::AlreadyExists,
            Error::IsADirectory(_) => io::ErrorKind::IsADirectory,
            Error::NotADirectory(_) => io::ErrorKind::NotADirectory,
            Error::DirectoryNotEmpty(_) => io::ErrorKind::DirectoryNotEmpty,
            Error::NoSpace(_) => io::ErrorKind::StorageFull,
            Error::CommandFinished(_) | Error::InputClosed(_) => io::ErrorKind::BrokenPipe,
            Error::NotRunning(_)
            | Error::Suspended(_)
            | Error::Infrastructure(_)
            | Error::NotStarted(_) => io::ErrorKind::NotConnected,
            Error::PortClosed(_) => io::ErrorKind::ConnectionRefused,
            Error::ConnectionLost(_) => io::ErrorKind::ConnectionReset,
            Error::PermissionDenied(_) | Error::FilePermissionDenied(_) => {
                io::ErrorKind::PermissionDenied
            }
            Error::TimedOut(_) => io::ErrorKind::TimedOut,
            Error::Api(_)
            | Error::NotRestartable(_)
            | Error::NoExitCode(_)
            | Error::TooLarge { .. }
            | Error::OutputLost { .. }
            | Error::Archive(_)
            | Error::Cancelled => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_servers_and_released_agents_are_classified() {
        let detail = |reason: &str, message: &str| Detail {
            reason: reason.to_owned(),
            ..Detail::new(message)
        };
        let node = |message| ApiError::Unavailable(detail(NODE_REFUSED, message));
        for (cause, expected) in [
            (node("nothing of container \"main\" runs"), "NotRunning"),
            (node("nothing in the pod takes a connection to port 1: refused"), "PortClosed"),
            (node("cannot connect to port 1: no container of the pod is running"), "NotRunning"),
            (node("/a: No such file or directory (os error 2)"), "FileNotFound"),
            (node("/a: Permission denied (os error 13)"), "Api"),
            (ApiError::Unavailable(detail(PORT_CLOSED, "")), "PortClosed"),
            (ApiError::Precondition(detail(POD_ENDED, "")), "NotRunning"),
            (
                ApiError::Precondition(detail("PRECONDITION", "nothing of pods/a runs yet")),
                "NotRunning",
            ),
            (ApiError::Precondition(detail("QUOTA_EXCEEDED", "")), "Api"),
            (ApiError::Unavailable(detail("UPGRADE_PENDING", "")), "Api"),
            (ApiError::Timeout(detail("", "connection reset")), "ConnectionLost"),
            (ApiError::Unauthenticated(detail("CREDENTIALS_REVOKED", "")), "PermissionDenied"),
        ] {
            let error = format!("{:?}", Error::from_copy(cause));
            assert!(error.starts_with(&format!("{expected}(")), "{error} is not {expected}");
        }
    }
}
