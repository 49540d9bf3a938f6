//! The values in the request and the status of a node's drain.

use std::time::Duration;

use crate::{intent::words, v1::NodeDrain};

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(600);

words! {
    /// The phase of a drain.
    Phase, "phase of a drain" {
        /// Pods and data are leaving the node.
        Running = "Running",
        /// The node is drained.
        Succeeded = "Succeeded",
        /// The drain has ended early. The node stays cordoned.
        Failed = "Failed",
    }
}

words! {
    /// The class of a drain's failure.
    FailureReason, "reason of a drain's failure" {
        /// A pod cannot leave with the options of the request.
        Blocked = "Blocked",
        /// The time has run out, or no server has responded.
        Timeout = "Timeout",
        /// The user lacks a permission.
        Forbidden = "Forbidden",
        /// The node does not exist.
        NotFound = "NotFound",
        /// A request was invalid.
        Invalid = "Invalid",
        /// The leader cannot act for the user, for example without a signing key. Nothing has changed.
        NotStarted = "NotStarted",
        /// Any other failure, such as data that was not saved.
        Failed = "Failed",
    }
}

/// Returns how long the drain may take.
#[must_use]
pub fn timeout(request: &NodeDrain) -> Duration {
    match request.timeout_seconds {
        0 => TIMEOUT_DEFAULT,
        seconds => Duration::from_secs(seconds.into()),
    }
}
