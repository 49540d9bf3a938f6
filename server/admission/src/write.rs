//! The write requests that admission accepts.

use boss_proto::v1::{self, RequestId};

/// A write request, as the caller sent it.
#[derive(Debug, Clone, PartialEq)]
pub enum Write {
    /// Store a new object.
    Create(v1::CreateRequest),
    /// Replace everything but the status.
    Update(v1::UpdateRequest),
    /// Replace the status.
    UpdateStatus(v1::UpdateRequest),
    /// Apply a merge patch or a Kubernetes patch.
    Patch(v1::PatchRequest),
    /// Apply a manifest with server-side apply.
    Apply(v1::ApplyRequest),
    /// Delete the object, or start its graceful deletion.
    Delete(v1::DeleteRequest),
    /// Delete the objects that match a selector.
    DeleteCollection(v1::DeleteCollectionRequest),
    /// Run one of two lists of operations atomically, depending on comparisons.
    Txn(v1::TxnRequest),
    /// Claim pods from a SandboxPool.
    Claim(Box<v1::ClaimRequest>),
}

impl Write {
    /// Returns the request id, which makes a retry safe.
    #[must_use]
    pub(crate) fn request_id(&self) -> Option<&RequestId> {
        match self {
            Self::Create(request) => request.request_id.as_ref(),
            Self::Update(request) | Self::UpdateStatus(request) => request.request_id.as_ref(),
            Self::Patch(request) => request.request_id.as_ref(),
            Self::Apply(request) => request.request_id.as_ref(),
            Self::Delete(request) => request.request_id.as_ref(),
            Self::DeleteCollection(_) => None,
            Self::Txn(request) => request.request_id.as_ref(),
            Self::Claim(request) => request.request_id.as_ref(),
        }
    }

    /// Returns whether a retry has no second effect. A collection delete with a limit would delete
    /// further objects.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        let deletes_all = matches!(self, Self::DeleteCollection(request) if request.limit == 0);
        self.request_id().is_some() || self.is_dry_run() || deletes_all
    }

    /// Returns whether the write is a dry run, which commits nothing.
    #[must_use]
    pub fn is_dry_run(&self) -> bool {
        match self {
            Self::Create(request) => request.dry_run,
            Self::Update(request) | Self::UpdateStatus(request) => request.dry_run,
            Self::Patch(request) => request.dry_run,
            Self::Apply(request) => request.dry_run,
            Self::Delete(request) => request.dry_run,
            Self::DeleteCollection(request) => request.dry_run,
            Self::Txn(request) => request.dry_run,
            Self::Claim(_) => false,
        }
    }
}
