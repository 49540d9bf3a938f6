//! The objects behind the compatibility APIs: converts the resources of other sandbox systems to
//! pods, and pods and their events back. The gateways, admission and the controllers share it.
//!
//! Pure: it serves no request and makes no call.

#![warn(missing_docs)]

pub mod e2b_events;
pub mod fastpath;
pub mod pods;

use boss_proto::{
    intent::SandboxClass,
    quantity::{Bytes, MilliCpu},
};

/// The operator's settings for the compatibility APIs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Settings {
    /// The class of all sandboxes. Containers get a user namespace.
    pub class: SandboxClass,
    /// The image of E2B's templates `base` and `code-interpreter-v1`.
    pub e2b_image: String,
    /// The metadata key with which an E2B request names its image.
    pub e2b_image_key: Option<String>,
    /// The CPU that a sandbox reserves, unless its limit is lower.
    pub cpu_request: MilliCpu,
    /// The memory that a sandbox reserves, unless its limit is lower.
    pub memory_request: Bytes,
}

impl Settings {
    /// The default of [`Settings::e2b_image`]. E2B's SDK needs bash, and `run_code` python3.
    pub const E2B_IMAGE: &str = "python:3.12";

    /// Parses a CPU request. A request of 0 would reserve the whole limit.
    pub fn parse_cpu_request(text: &str) -> Result<MilliCpu, String> {
        let request = text.parse().ok().filter(|MilliCpu(millis)| *millis > 0);
        request.ok_or_else(|| format!("must be a quantity of at least 1m, not {text:?}"))
    }

    /// Parses a memory request.
    pub fn parse_memory_request(text: &str) -> Result<Bytes, String> {
        let request = text.parse().ok().filter(|Bytes(bytes)| *bytes >= 1 << 20);
        request.ok_or_else(|| format!("must be a quantity of at least 1Mi, not {text:?}"))
    }

    /// Parses the name of a class that runs container images.
    pub fn parse_class(text: &str) -> Result<SandboxClass, String> {
        match SandboxClass::from_user(text) {
            Ok(class @ (SandboxClass::Container | SandboxClass::Microvm | SandboxClass::Vm)) => {
                Ok(class)
            }
            _ => Err(format!("must be container, microvm or vm, not {text:?}")),
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        // These sandboxes are mostly idle, so they reserve little.
        Self {
            class: SandboxClass::Container,
            e2b_image: Self::E2B_IMAGE.to_owned(),
            e2b_image_key: None,
            cpu_request: MilliCpu(10),
            memory_request: Bytes(32 << 20),
        }
    }
}
