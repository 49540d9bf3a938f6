//! Reads causes from the messages of servers and agents. Releases up to 0.5.0 send them only as
//! text. Later servers keep the general reasons `NODE_REFUSED` and `NOT_RUNNING` for the clients of
//! those releases, so these messages must not be reworded.

use boss_proto::lifetime::SUSPENDED_REFUSAL;

/// Prefixes and suffixes of the messages when no container is running.
const NOT_RUNNING: [&str; 6] = [
    "nothing of ",
    " has not started",
    "the sandbox has ended",
    "the program has ended",
    "no container of the pod is running",
    ": start the pod",
];

pub(super) fn is_not_running(message: &str) -> bool {
    NOT_RUNNING.iter().any(|phrase| message.starts_with(phrase) || message.ends_with(phrase))
}

pub(super) fn is_suspended(message: &str) -> bool {
    message.contains(SUSPENDED_REFUSAL)
}

pub(super) fn is_port_closed(message: &str) -> bool {
    message.starts_with("nothing in the pod takes a connection")
}

pub(super) fn is_file_missing(message: &str) -> bool {
    message.ends_with("(os error 2)")
}
