//! The error reasons of commands and file operations. Shared by servers, agents and clients.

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
