//! The error reasons of commands and file operations. Shared by servers, agents and clients.

use crate::{limits::COMMAND_ID_LEN_MAX, v1};

/// The ID of a container's main process. A caller cannot choose it for another process.
pub const MAIN_PROCESS_ID: &str = "@main";

/// Returns whether `text` is an ID that a caller may choose, and therefore safe as a file name.
#[must_use]
pub fn is_process_id(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    (1..=COMMAND_ID_LEN_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// Returns the spec of the process that an exec request starts.
#[must_use]
pub fn exec_spec(start: &v1::ExecStart) -> v1::CommandSpec {
    let v1::ExecOptions { env, working_dir, user, background } =
        start.options.clone().unwrap_or_default();
    let size = start.size.unwrap_or(v1::TerminalSize { rows: 24, columns: 80 });
    v1::CommandSpec {
        args: start.command.clone(),
        env,
        working_dir,
        user,
        stdin: !background,
        terminal: start.terminal.then_some(size),
        ..v1::CommandSpec::default()
    }
}

/// Returns the line that replaces skipped output in protocols that have no event for it.
#[must_use]
pub fn skipped_notice(bytes: u64) -> String {
    format!("\n[boss: {bytes} bytes of output were skipped]\n")
}

/// The message for an upload that must be sent again, after a pause that has ended. It has no reason
/// of its own, because released clients retry only on `UNAVAILABLE`.
pub const UPLOAD_INTERRUPTED: &str = "the pod was paused during the upload; send it again";

/// The container has no record of the command.
pub const COMMAND_NOT_FOUND: &str = "COMMAND_NOT_FOUND";
/// The ID was already used, either with another spec or by a command whose record was removed.
pub const COMMAND_EXISTS: &str = "COMMAND_EXISTS";
/// The command has finished and accepts no more input or signals.
pub const COMMAND_FINISHED: &str = "COMMAND_FINISHED";
/// The container has reached its limit of commands or file operations.
pub const TOO_MANY_COMMANDS: &str = "TOO_MANY_COMMANDS";
/// The command has no standard input, or it has been closed.
pub const INPUT_CLOSED: &str = "INPUT_CLOSED";
/// The command has not read its earlier input; the same call may succeed later.
pub const INPUT_FULL: &str = "INPUT_FULL";
/// The container is not running.
pub const NOT_RUNNING: &str = "NOT_RUNNING";
/// Any other failure on the node. A retry does not help.
pub const SANDBOX_ERROR: &str = "SANDBOX_ERROR";

/// The file or directory does not exist.
pub const FILE_NOT_FOUND: &str = "FILE_NOT_FOUND";
/// The path already exists.
pub const FILE_EXISTS: &str = "FILE_EXISTS";
/// A file was expected.
pub const IS_A_DIRECTORY: &str = "IS_A_DIRECTORY";
/// A directory was expected.
pub const NOT_A_DIRECTORY: &str = "NOT_A_DIRECTORY";
/// The directory has entries.
pub const DIRECTORY_NOT_EMPTY: &str = "DIRECTORY_NOT_EMPTY";
/// The user in the container lacks a permission, or the file system is read-only.
pub const FILE_PERMISSION_DENIED: &str = "FILE_PERMISSION_DENIED";
/// The file system or a quota is full.
pub const NO_SPACE: &str = "NO_SPACE";
/// Any other error of a file operation.
pub const FILE_ERROR: &str = "FILE_ERROR";
