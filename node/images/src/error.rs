//! The errors of the image store. Each message says what to do next, and maps to a Kubernetes
//! waiting reason.

use std::{io, path::PathBuf, sync::Arc};

use boss_proto::{
    image::{BadCredentials, BadName, Digest, Reference},
    quantity::Bytes,
};

/// The reason why an image is unavailable. All callers that waited for the same download get the
/// same error.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The image name is invalid.
    #[error(transparent)]
    InvalidName(#[from] BadName),
    /// The caller's credentials are malformed.
    #[error("invalid registry credentials: {0}")]
    BadCredentials(#[from] BadCredentials),
    /// The image is not on the node, and the pull policy forbids pulling it.
    #[error(
        "the image {0} is not on this node, or was pulled with credentials that the pod does not have, and the pull policy is Never: \
         import it with `bossctl image import`, or set imagePullPolicy to IfNotPresent"
    )]
    NeverPulled(Reference),
    /// The registry does not have the image, or hides it from this caller.
    #[error("the registry has no image {image}: check the name and the tag{hint}")]
    NoSuchImage {
        /// The requested image.
        image: Reference,
        /// Other possible causes.
        hint: &'static str,
    },
    /// The registry requires other credentials.
    #[error("the registry {registry} refuses access to {image}: {problem}")]
    Denied {
        /// The registry's host.
        registry: String,
        /// The requested image.
        image: Reference,
        /// The registry's reason, and what to do.
        problem: String,
    },
    /// The namespace requires a signature that the image lacks.
    #[error(
        "the namespace requires signed images, and {image} {problem}: sign it in its registry with `cosign sign --key`"
    )]
    Unsigned {
        /// The requested image.
        image: String,
        /// What is wrong with its signatures.
        problem: &'static str,
    },
    /// The image is built for other platforms.
    #[error(
        "the image has no variant for {requested}, only for {available}: choose another image or node"
    )]
    NoSuchPlatform {
        /// The platform of this node.
        requested: String,
        /// The platforms that the image supports.
        available: String,
    },
    /// The reference is to a signature, an attestation, a Helm chart or a similar artifact.
    #[error(
        "this is not a container image but an OCI artifact ({0:?}): check the name and the tag"
    )]
    NotAnImage(String),
    /// The content does not match its digest.
    #[error(
        "{component} should be {expected} and is {found}: it was corrupted or modified in transit and has been discarded; \
         push or save the image again"
    )]
    DigestMismatch {
        /// The affected part of the image.
        component: String,
        /// The requested digest.
        expected: Digest,
        /// The digest of the received content.
        found: Digest,
    },
    /// The disk is full.
    #[error("the disk of {} is full: {}", .0.display(), boss_node_host::disk::ADVICE)]
    DiskFull(PathBuf),
    /// The unpacked image exceeds the size limit.
    #[error(
        "the image unpacks to more than {bytes_max} bytes: use a smaller one, or raise images.unpacked_bytes_max of the node"
    )]
    TooLarge {
        /// The limit.
        bytes_max: u64,
    },
    /// A part of the image is malformed.
    #[error("{component} is damaged: {problem}; push or save the image again")]
    Malformed {
        /// The affected part of the image.
        component: String,
        /// The defect.
        problem: String,
    },
    /// The registry is unreachable or violates the protocol.
    #[error("the registry {registry} cannot be used: {problem}")]
    Registry {
        /// The registry's host.
        registry: String,
        /// The failure, and what to check.
        problem: String,
    },
    /// Nothing can deliver the content of an image that is loaded on demand.
    #[error("no source has the content of the image {image}: {problem}")]
    NoSource {
        /// The image.
        image: String,
        /// Why the last source has failed.
        problem: String,
    },
    /// No server has answered a request about an index.
    #[error("the servers did not respond")]
    NoServer,
    /// Another request has the lease for indexing the image.
    #[error("the image is being indexed already: try again")]
    BeingIndexed,
    /// The sender of an archive disconnected early.
    #[error("the archive is truncated and was discarded; send it again")]
    Truncated,
    /// The image is not in the store.
    #[error("image {0} not found on this node: list the images with `bossctl image ls`")]
    NotFound(String),
    /// The image is in use by sandboxes.
    #[error("the image {0} is in use by a pod: delete the pod first")]
    InUse(String),
    /// A pod that has no container on this node needs the image.
    #[error("the image {image} is needed by pod {pod}, which is not running: delete the pod first")]
    Needed {
        /// The image.
        image: String,
        /// The pod, as `NAMESPACE/NAME`.
        pod: String,
    },
    /// The store was written by a newer agent.
    #[error("the image store {} has format {found}, but this agent supports {supported}: use a newer boss-node", .dir.display())]
    NewerFormat {
        /// The store's directory.
        dir: PathBuf,
        /// The store's format version.
        found: u32,
        /// The newest format version that this agent supports.
        supported: u32,
    },
    /// The store cannot be read or written.
    #[error("cannot {operation_name}: {source}")]
    Io {
        /// The failed operation.
        operation_name: String,
        /// The underlying error.
        source: Arc<io::Error>,
    },
    /// A snapshot cannot be taken, fetched or used; the text names the next step.
    #[error("{0}")]
    Snapshot(String),
    /// A snapshot exceeds the remaining quota of its namespace.
    #[error(
        "the snapshot exceeds the {0} bytes that remain in the quota snapshots.storage: delete other snapshots, or raise the quota"
    )]
    OverQuota(Bytes),
    /// The agent is shutting down.
    #[error("the agent is shutting down: the image will be pulled after it restarts")]
    ShuttingDown,
}

impl Error {
    /// The reason that a waiting container shows.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::InvalidName(_) => "InvalidImageName",
            Self::NeverPulled(_) => "ErrImageNeverPull",
            Self::BeingIndexed => boss_proto::image_indexes::BEING_INDEXED,
            Self::BadCredentials(_)
            | Self::NoSuchImage { .. }
            | Self::Denied { .. }
            | Self::Unsigned { .. }
            | Self::NoSuchPlatform { .. }
            | Self::NotAnImage(_)
            | Self::DigestMismatch { .. }
            | Self::DiskFull(_)
            | Self::TooLarge { .. }
            | Self::Malformed { .. }
            | Self::Registry { .. }
            | Self::Truncated
            | Self::NoSource { .. }
            | Self::NoServer
            | Self::NotFound(_)
            | Self::InUse(_)
            | Self::Needed { .. }
            | Self::NewerFormat { .. }
            | Self::Io { .. }
            | Self::Snapshot(_)
            | Self::OverQuota(_)
            | Self::ShuttingDown => "ErrImagePull",
        }
    }

    pub(super) fn damaged(digest: &str) -> Self {
        Self::Snapshot(format!(
            "the node's copy of the blob {digest} is corrupt or missing: check its disk"
        ))
    }

    pub(super) fn malformed(subject: impl Into<String>, problem: impl ToString) -> Self {
        Self::Malformed { component: subject.into(), problem: problem.to_string() }
    }

    /// Returns a converter for `map_err`, which reports a full disk as `DiskFull`.
    pub(super) fn io(
        operation: impl Into<String>,
        path: &std::path::Path,
    ) -> impl FnOnce(io::Error) -> Self {
        let operation_name = format!("{} {}", operation.into(), path.display());
        let path = path.to_owned();
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::DiskFull(path),
            _ => Self::Io { operation_name, source: Arc::new(source) },
        }
    }
}
