//! The guest protocol, with which a node runs commands and accesses files in VM, external and
//! remote sandboxes, and the guest agent, which is the init process of a VM.
//!
//! A *shim* is the host process that represents such a sandbox under its monitor. Its standard
//! streams are those of the main process, and it serves calls on a Unix socket in the sandbox's
//! directory.

pub mod pack;
pub mod process;
pub mod protocol;

pub mod client;
pub mod listener;
pub mod server;

pub mod relay;
pub mod shim;
pub mod stdio;

pub mod agent;
pub mod mux;

pub mod default_user;
pub mod overlay;
pub mod root_dir;
pub mod trust;

/// The file name of the agent binary, which is installed next to `boss-node`.
pub const PROGRAM: &str = "boss-guest";
/// The argument that makes the agent serve on stdin and stdout, as PID 1 of a container.
pub const STDIO: &str = "stdio";
/// The argument that makes the agent stay in a network namespace until its stdin closes. The next
/// argument is the namespace's file.
pub const HOLD_NETWORK: &str = "hold-network";
/// The shim's socket in the sandbox's directory.
pub const SOCKET: &str = "guest.sock";
/// The command of a sandbox that has no main program. The SDKs send the same words.
pub const IDLE_COMMAND: [&str; 2] = ["sleep", "2147483647"];

/// Whether a command with these variables is an SSH session. As under sshd, the jobs that ignore its
/// hangup, or have left its process group, outlive its connection.
#[must_use]
pub fn is_ssh_session(env: &[String]) -> bool {
    env.iter().any(|variable| variable.starts_with("SSH_CONNECTION="))
}
