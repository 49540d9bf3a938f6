//! What servers, agents and clients share about commands and file operations: the reasons of errors, and the framing of a tunnel
//! stream. Knows no connection.

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;

/// The container has no record of the command.
pub const COMMAND_NOT_FOUND: &str = "COMMAND_NOT_FOUND";
/// The id has been used: with another spec, or by a command whose record is gone.
pub const COMMAND_EXISTS: &str = "COMMAND_EXISTS";
/// The command takes no more input or signals.
pub const COMMAND_FINISHED: &str = "COMMAND_FINISHED";
/// The container runs as many commands or file operations as it may.
pub const TOO_MANY_COMMANDS: &str = "TOO_MANY_COMMANDS";
/// The command has no standard input, or no longer.
pub const INPUT_CLOSED: &str = "INPUT_CLOSED";
/// The command has not read its earlier input; the same call may succeed later.
pub const INPUT_FULL: &str = "INPUT_FULL";
/// The container does not run.
pub const NOT_RUNNING: &str = "NOT_RUNNING";
/// Any other failure on the node, which a retry does not repair.
pub const SANDBOX_ERROR: &str = "SANDBOX_ERROR";

/// There is no such file or directory.
pub const FILE_NOT_FOUND: &str = "FILE_NOT_FOUND";
/// The path exists already.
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

/// A message after its length as a big-endian `u32`, which is the default of `tokio_util`'s `LengthDelimitedCodec`.
#[must_use]
pub fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(4 + length);
    frame.put_u32(u32::try_from(length).unwrap_or(u32::MAX));
    message.encode(&mut frame).expect("the buffer grows");
    frame.freeze()
}
