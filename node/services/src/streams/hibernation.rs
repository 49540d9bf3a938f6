//! Holds the calls into a pod while it is being saved, and resets them once it is hibernated. The
//! callers then retry, instead of seeing their commands end.

use std::pin::pin;

use boss_proto::ids::Uid;

use crate::sandbox_index::{Residence, SandboxIndex};

/// Runs `call` unless the pod is or becomes hibernated.
pub(super) async fn while_awake(index: &SandboxIndex, uid: &Uid, call: impl Future<Output = ()>) {
    let mut call = pin!(call);
    let Some(mut entry) = index.follow(uid) else { return call.await };
    loop {
        let residence = entry.borrow_and_update().residence;
        if residence == Residence::OnDisk {
            return;
        }
        tokio::select! {
            biased;
            changed = entry.changed() => if changed.is_err() {
                return call.await;
            },
            () = &mut call, if residence == Residence::InMemory => return,
        }
    }
}
