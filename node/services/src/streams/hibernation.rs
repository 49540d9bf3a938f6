//! Holds the calls into a pod while it is being saved, and resets them once it is hibernated. The
//! callers then retry, instead of seeing their commands end.

use std::pin::pin;

use boss_proto::ids::Uid;

use crate::sandbox_index::{Residence, SandboxIndex};

/// The part of a call that is held while its pod is being saved.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Hold {
    All,
    /// For a call whose result the checkpoint may lack. It uses [`until_awake`] before it fails.
    Start,
}

/// Runs `call` unless the pod is or becomes hibernated.
pub(super) async fn while_awake(
    index: &SandboxIndex,
    uid: &Uid,
    hold: Hold,
    call: impl Future<Output = ()>,
) {
    let mut call = pin!(call);
    let Some(mut entry) = index.follow(uid) else { return call.await };
    let mut is_exempt = false;
    loop {
        let residence = entry.borrow_and_update().residence;
        if residence == Residence::OnDisk {
            return;
        }
        is_exempt |= hold == Hold::Start && residence == Residence::InMemory;
        tokio::select! {
            biased;
            changed = entry.changed() => if changed.is_err() {
                return call.await;
            },
            () = &mut call, if is_exempt || residence == Residence::InMemory => return,
        }
    }
}

/// Waits while the pod is being saved. If that succeeds, [`while_awake`] drops the caller.
pub(super) async fn until_awake(index: &SandboxIndex, uid: &Uid) {
    if let Some(mut entry) = index.follow(uid) {
        let _ = entry.wait_for(|entry| entry.residence == Residence::InMemory).await;
    }
}
