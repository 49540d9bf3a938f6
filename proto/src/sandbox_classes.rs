//! The values that the service `SandboxClasses` reports.

use crate::intent::words;

words! {
    /// Why a sandbox class is unavailable on a node.
    UnavailableCause, "cause" {
        /// The provider is disabled or unhealthy.
        Provider = "Provider",
        /// The node is not ready, is cordoned, or is under pressure.
        Node = "Node",
    }
}
