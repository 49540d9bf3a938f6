//! Queries and derivations of objects on which admission, the scheduler, the controllers and the API
//! must agree, such as whether a snapshot is in use or a pod can move.
//!
//! It reads only views of the registry: no I/O, no clock, and no other crate of the server.

#![warn(missing_docs)]

pub mod api_services;
pub mod builds;
pub mod derived_pod;
pub mod image_indexes;
pub mod ingress;
pub mod jobs;
pub mod moves;
pub mod network_policy;
pub mod nodes;
pub mod pods;
pub mod scan;
pub mod schedule;
pub mod snapshots;
pub mod uses;
pub mod warm_images;
pub mod webhook_url;

use pbjson_types::Timestamp;

/// The namespace of Boss's own objects.
pub const SYSTEM_NAMESPACE: &str = "boss-system";

/// FNV-1a: stable over versions of Boss and Rust, which the standard hasher is not.
pub fn fnv1a(parts: &[&str]) -> u64 {
    let bytes = parts.iter().flat_map(|part| part.bytes().chain([0]));
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

/// Converts seconds since the epoch to a timestamp.
pub fn timestamp_at(seconds: u64) -> Timestamp {
    Timestamp { seconds: i64::try_from(seconds).unwrap_or(i64::MAX), nanos: 0 }
}
