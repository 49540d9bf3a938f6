//! Image references, digests and registry credentials, in the formats of Docker and Kubernetes.

mod credentials;
mod digest;
mod reference;

pub use self::{
    credentials::{BadCredentials, Credentials, Login},
    digest::{BadDigest, Digest},
    reference::{BadName, Reference},
};

/// The prefix under which nodes request and store the image of a sandbox from another node. No image
/// name has a space, so no pod can refer to such a copy.
pub const COPY_PREFIX: &str = "copy of ";

/// Returns the name of the image's copy.
#[must_use]
pub fn copy_name(image: impl std::fmt::Display) -> String {
    format!("{COPY_PREFIX}{image}")
}
