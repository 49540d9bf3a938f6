//! The error type of commands: what failed, why, what to try next, and the exit code.

use std::fmt::{self, Display};

use bossctl_bootstrap::{context, dev, provision};

use crate::output::clean;

/// A command's exit status. The codes are documented in `bossctl --help` and never change their
/// meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Exit {
    /// Success.
    Ok,
    /// The request was rejected, or failed for a reason that has no specific code.
    Failed,
    /// The command line or the input is invalid.
    BadInput,
    /// The object does not exist.
    NotFound,
    /// Not authenticated, or permission denied.
    Forbidden,
    /// No server responded in time. Writes may or may not have happened.
    Unavailable,
    /// An object, directory or address already exists, has been modified, or is in use.
    Conflict,
    /// Standard output could not be written completely.
    OutputFailed,
    /// Interrupted by Ctrl-C.
    Interrupted,
    /// The exit code of a program in a pod.
    Program(u8),
}

impl Exit {
    /// Returns the numeric exit code.
    #[must_use]
    pub fn code(self) -> u8 {
        match self {
            Exit::Ok => 0,
            Exit::Failed => 1,
            Exit::BadInput => 2,
            Exit::NotFound => 3,
            Exit::Forbidden => 4,
            Exit::Unavailable => 5,
            Exit::Conflict => 6,
            Exit::OutputFailed => 7,
            Exit::Interrupted => 130,
            Exit::Program(code) => code,
        }
    }
}

impl From<Exit> for u8 {
    fn from(exit: Exit) -> Self {
        exit.code()
    }
}

/// The table of exit codes for `--help`.
pub const EXIT_CODES: &str = "\
Exit codes:
  0    success (for `auth can-i`: yes)
  1    refused or failed (for `auth can-i`: no; for `diff`: there are differences)
  2    invalid command line or input (for `diff`: also any failure without a code of its own)
  3    object not found
  4    not authenticated, or permission denied
  5    no server responded, or timeout; a write may or may not have happened
  6    conflict: the object exists, has been modified, or is in use
  7    standard output could not be written completely, as on a full disk
  130  interrupted by Ctrl-C
`run` and `exec` exit with the exit code of their command, or 128 plus the number of the signal that ended it; 127 means that the \
command was not found, 126 that it cannot be executed. When `run` itself fails, it exits with 125.";

/// The exit code of `run` when it fails before its program starts.
pub const NOT_RUN: u8 = 125;

/// Error reasons for an operation that a pod cannot perform. A server did respond, so these do not
/// mean that the cluster is unavailable.
const NODE_REFUSED: &str = "NODE_REFUSED";
const POD_ENDED: &str = "POD_ENDED";

/// A command's failure.
#[derive(Debug)]
pub struct Failure {
    /// The exit code.
    pub exit: Exit,
    /// The attempted operation, such as "cannot apply pods/web".
    pub action: String,
    /// The cause.
    pub reason: String,
    /// A suggested next step.
    pub hint: Option<String>,
}

impl Failure {
    /// Creates a failure without a suggestion.
    pub fn new(exit: Exit, action: impl Into<String>, reason: impl Display) -> Self {
        Self { exit, action: action.into(), reason: reason.to_string(), hint: None }
    }

    /// Adds a suggestion, unless a more specific one is already set.
    #[must_use]
    pub fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint.get_or_insert_with(|| hint.into());
        self
    }

    /// Creates a failure for invalid input.
    pub fn bad_input(action: impl Into<String>, reason: impl Display) -> Self {
        Self::new(Exit::BadInput, action, reason)
    }
}

impl Failure {
    /// Converts an error from the cluster or from the connection to it.
    #[must_use]
    pub fn from_client(action: impl Into<String>, error: &boss_client::Error) -> Self {
        use boss_client::Error;
        let (exit, hint) = match error {
            // Exit with 1, as kubectl and docker do when the container is not running.
            error if [NODE_REFUSED, POD_ENDED].contains(&&*error.detail().reason) => {
                (Exit::Failed, None)
            }
            Error::NotFound(_) => (Exit::NotFound, None),
            Error::AlreadyExists(_) | Error::Precondition(_) => (Exit::Conflict, None),
            Error::Conflict { .. } => {
                (Exit::Conflict, Some("the object has been modified; read it again and retry"))
            }
            Error::Invalid { .. } => (Exit::BadInput, None),
            Error::Forbidden(_) => (
                Exit::Forbidden,
                Some(
                    "bossctl auth can-i --list shows your permissions; an administrator can bind a role",
                ),
            ),
            Error::Unauthenticated(_) => (
                Exit::Forbidden,
                Some("get a new token, or choose another context: bossctl context list"),
            ),
            Error::Untrusted(_) => (
                Exit::Forbidden,
                Some("check that the context's ca is this cluster's: bossctl context list"),
            ),
            Error::Overloaded(_) => {
                (Exit::Unavailable, Some("the servers are overloaded; try again in a moment"))
            }
            Error::Unavailable(_) => (
                Exit::Unavailable,
                Some(
                    "check that the servers are running: sudo bossctl doctor on their machines, or bossctl dev status for a development cluster",
                ),
            ),
            Error::Timeout(_) | Error::RequestExpired { .. } => (
                Exit::Unavailable,
                Some("the outcome is unknown: check with bossctl get before you try again"),
            ),
            Error::Config(_) => {
                (Exit::BadInput, Some("bossctl context list shows what is configured"))
            }
            Error::Expired { .. } | Error::Internal(_) => (Exit::Failed, None),
        };
        let hint = error.hint().or(hint).map(str::to_owned);
        let reason = match error {
            Error::Invalid { field, .. }
                if !field.is_empty() && !error.to_string().contains(field.as_str()) =>
            {
                format!("{field}: {error}")
            }
            _ => error.to_string(),
        };
        Self { exit, action: action.into(), reason, hint }
    }

    /// Converts the error of a sandbox operation.
    #[must_use]
    pub fn from_sandbox(action: impl Into<String>, error: &boss_client::sandbox::Error) -> Self {
        use boss_client::sandbox::Error;
        let exit = match error {
            Error::NotFound(cause)
            | Error::NotRunning(cause)
            | Error::Suspended(cause)
            | Error::PortClosed(cause)
            | Error::FileNotFound(cause)
            | Error::FileExists(cause)
            | Error::IsADirectory(cause)
            | Error::NotADirectory(cause)
            | Error::DirectoryNotEmpty(cause)
            | Error::FilePermissionDenied(cause)
            | Error::NoSpace(cause)
            | Error::CommandNotFound(cause)
            | Error::CommandExists(cause)
            | Error::CommandFinished(cause)
            | Error::InputClosed(cause)
            | Error::ConnectionLost(cause)
            | Error::PermissionDenied(cause)
            | Error::Api(cause) => return Self::from_client(action, cause),
            Error::NotRestartable(_) => Exit::Conflict,
            Error::TimedOut(_) => Exit::Unavailable,
            Error::Infrastructure(failure)
                if failure.reason == boss_proto::lifetime::InfrastructureFailure::NodeLost =>
            {
                Exit::Unavailable
            }
            Error::Cancelled => Exit::Interrupted,
            Error::NotStarted(_)
            | Error::NoExitCode(_)
            | Error::Infrastructure(_)
            | Error::TooLarge { .. }
            | Error::OutputLost { .. }
            | Error::Archive(_) => Exit::Failed,
        };
        Self::new(exit, action, clean(&error.to_string()))
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Names may come from a file and contain terminal escape sequences.
        write!(f, "error: {}: {}", clean(&self.action), self.reason)?;
        match &self.hint {
            Some(hint) => write!(f, "\n  try: {hint}"),
            None => Ok(()),
        }
    }
}

impl std::error::Error for Failure {}

/// Formats an error and its sources on one line.
#[must_use]
pub fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let cause = error.to_string();
        // Some errors already include their source's message.
        if !text.ends_with(&cause) {
            text = format!("{text}: {cause}");
        }
        source = error.source();
    }
    text
}

impl From<provision::Error> for Failure {
    fn from(error: provision::Error) -> Self {
        use provision::Error;
        let (exit, hint) = match &error {
            Error::Plan(_) => (Exit::BadInput, None),
            Error::Occupied(_) => {
                (Exit::Conflict, Some("specify an empty directory with --dir".to_owned()))
            }
            Error::Exists(_) => (
                Exit::Conflict,
                Some("specify another directory with --dir, or use this cluster".to_owned()),
            ),
            Error::InUse { .. } => {
                (Exit::Conflict, Some("specify an empty directory with --dir".to_owned()))
            }
            Error::Missing(_) => (
                Exit::NotFound,
                Some(
                    "specify the cluster's directory with --dir, or create one: bossctl dev up"
                        .to_owned(),
                ),
            ),
            Error::Newer { .. } => (
                Exit::Conflict,
                Some(
                    "use the bossctl that created it, or specify another directory with --dir"
                        .to_owned(),
                ),
            ),
            Error::Corrupt { .. } => (
                Exit::Failed,
                Some("restore the file, or create a new cluster in another directory".to_owned()),
            ),
            Error::SealingKeys(_) => {
                (Exit::BadInput, Some("specify the cluster's pki/sealing.keys file".to_owned()))
            }
            Error::Io { .. } | Error::Certificate(_) | Error::Sealing(_) | Error::Token(_) => {
                (Exit::Failed, None)
            }
        };
        Failure {
            exit,
            action: "cannot use the cluster's directory".to_owned(),
            reason: chain(&error),
            hint,
        }
    }
}

const CONNECT_HINT: &str =
    "bossctl context set NAME --server HOST:PORT --ca FILE --token-file FILE";

impl From<context::Error> for Failure {
    fn from(error: context::Error) -> Self {
        use context::Error;
        let (exit, hint) = match &error {
            Error::NoContext { .. } if cfg!(not(target_os = "linux")) => {
                (Exit::BadInput, Some(CONNECT_HINT.to_owned()))
            }
            Error::NoContext { .. } => (
                Exit::BadInput,
                Some(format!(
                    "sudo bossctl cluster up, to create a cluster on this machine or get a context for its existing one\n   \
                     or: bossctl dev up --detach, to start a development cluster without root\n   \
                     or: {CONNECT_HINT}, to use an existing cluster\n   \
                     or: set BOSS_CONFIG to the bossctl.toml of a cluster"
                )),
            ),
            Error::NoCurrent => (
                Exit::BadInput,
                Some("bossctl context list, then bossctl context use NAME".to_owned()),
            ),
            Error::Unknown { known, .. } if known.is_empty() => {
                (Exit::NotFound, Some(CONNECT_HINT.to_owned()))
            }
            Error::Unknown { known, .. } => {
                (Exit::NotFound, Some(format!("one of {}", known.join(", "))))
            }
            Error::OpenToOthers { path } => {
                (Exit::Failed, Some(format!("chmod 600 {}", path.display())))
            }
            Error::Corrupt { .. } => (
                Exit::BadInput,
                Some(
                    "correct the file, or move it away and create it again: bossctl context set"
                        .to_owned(),
                ),
            ),
            Error::Incomplete { name, .. } => (
                Exit::BadInput,
                Some(format!("bossctl context set {name} adds the missing settings")),
            ),
            Error::NoHome => (Exit::BadInput, Some("set BOSS_CONFIG to the file".to_owned())),
            Error::Io { .. } => (Exit::Failed, None),
        };
        Failure { exit, action: "cannot use the context".to_owned(), reason: chain(&error), hint }
    }
}

impl From<dev::Error> for Failure {
    fn from(error: dev::Error) -> Self {
        use dev::Error;
        let (exit, hint) = match &error {
            Error::Provision(_) => match error {
                Error::Provision(inner) => return inner.into(),
                _ => (Exit::Failed, None),
            },
            Error::Running { directory, .. } => {
                let status = dev::command_line("status", directory);
                let down = dev::command_line("down", directory);
                (Exit::Conflict, Some(format!("{status}; {down} stops it")))
            }
            Error::Busy { .. } => (
                Exit::Conflict,
                Some(
                    "wait for the other bossctl dev, or specify another directory with --dir"
                        .to_owned(),
                ),
            ),
            Error::TopologyMismatch { .. } => (
                Exit::Conflict,
                Some("omit the options, or specify another directory with --dir".to_owned()),
            ),
            Error::PortInUse { ports_fixed: false, .. } => (
                Exit::Conflict,
                Some("stop the process that uses the port, or choose other ports with --base-port".to_owned()),
            ),
            Error::PortInUse { ports_fixed: true, .. } => (
                Exit::Conflict,
                Some(
                    "stop the process that uses the port, or create another cluster with --dir and --base-port"
                        .to_owned(),
                ),
            ),
            Error::NoBinary { name, .. } => (
                Exit::Failed,
                Some(format!(
                    "build it (cargo build --bins), or put {name} next to bossctl or in PATH"
                )),
            ),
            Error::NotReady { .. } => (
                Exit::Unavailable,
                Some("check these logs; --ready-timeout gives a slow machine more time".to_owned()),
            ),
            Error::Died { .. }
            | Error::StillRunning { .. }
            | Error::Io { .. }
            | Error::Spawn { .. } => (Exit::Failed, None),
            Error::Corrupt { path, .. } => (
                Exit::Failed,
                Some(format!(
                    "stop the cluster's processes by hand, then remove {}",
                    path.display()
                )),
            ),
        };
        Failure { exit, action: "the local cluster".to_owned(), reason: chain(&error), hint }
    }
}

#[cfg(test)]
mod tests {
    use boss_client::{Detail, Error};
    use boss_proto::ids::Revision;

    use super::*;

    fn detail() -> Detail {
        Detail { message: "test message".into(), hint: String::new(), reason: String::new() }
    }

    #[test]
    fn each_kind_of_failure_has_its_documented_exit_code() {
        let current = Revision(5);
        for (error, exit) in [
            (Error::NotFound(detail()), 3),
            (Error::AlreadyExists(detail()), 6),
            (Error::Conflict { detail: detail(), current }, 6),
            (Error::Precondition(detail()), 6),
            (Error::Invalid { detail: detail(), field: "spec.x".into() }, 2),
            (Error::Forbidden(detail()), 4),
            (Error::Unauthenticated(detail()), 4),
            (Error::Untrusted(detail()), 4),
            (Error::Overloaded(detail()), 5),
            (Error::Unavailable(detail()), 5),
            (Error::Timeout(detail()), 5),
            (Error::Expired { detail: detail(), current }, 1),
            (Error::Internal(detail()), 1),
            (Error::Unavailable(Detail { reason: NODE_REFUSED.into(), ..detail() }), 1),
            (Error::Precondition(Detail { reason: POD_ENDED.into(), ..detail() }), 1),
        ] {
            assert_eq!(u8::from(Failure::from_client("x", &error).exit), exit, "{error:?}");
        }
    }

    #[test]
    fn a_failure_shows_the_operation_the_cause_and_a_hint() {
        let error = Error::Invalid {
            detail: Detail { hint: "do y".into(), ..detail() },
            field: "spec.x".into(),
        };
        let text = Failure::from_client("cannot apply pods/web", &error).to_string();
        assert_eq!(text, "error: cannot apply pods/web: spec.x: test message\n  try: do y");
    }

    #[test]
    fn the_help_lists_every_exit_code() {
        for exit in [
            Exit::Ok,
            Exit::Failed,
            Exit::BadInput,
            Exit::NotFound,
            Exit::Forbidden,
            Exit::Unavailable,
            Exit::Conflict,
            Exit::OutputFailed,
            Exit::Interrupted,
        ] {
            let number = format!("  {} ", u8::from(exit));
            assert!(EXIT_CODES.lines().any(|line| line.starts_with(&number)), "{number}");
        }
    }
}
