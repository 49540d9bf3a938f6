//! Reads the failure of a build from its message. Servers below apply version 19, and the agents of
//! their releases, report nothing else.

use super::Cause;

pub(super) fn cause(message: &str) -> Option<Cause> {
    if message.contains("the registry has no image") {
        return Some(Cause::ImageNotFound);
    }
    message.contains("refuses access to").then_some(Cause::ImageAccessDenied)
}

pub(super) fn exit_code(message: &str) -> Option<i32> {
    message.strip_prefix("the command exited with code ")?.split(':').next()?.parse().ok()
}
