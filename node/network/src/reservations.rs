//! Reserves the last address of each pod with `keepFilesOnRestart` for its next start, while other
//! addresses are free. The pod's status is the only record, so the node stores nothing.

use std::collections::BTreeSet;

use boss_proto::{ids::Uid, v1::Pod};

use super::{Range, manager::NetworkManager};

impl NetworkManager {
    /// The numbers of the networks that new pods should not get.
    pub(super) fn reserved_numbers(&self) -> BTreeSet<u32> {
        let range = self.lock().setup.as_ref().map(|setup| setup.range);
        self.desired.borrow().values().filter_map(|pod| last_number(pod, range?)).collect()
    }

    /// Returns the number of the pod's previous network once that is removed, unless another pod
    /// has had it since.
    pub(super) async fn reclaimable_number(&self, uid: &Uid) -> Option<u32> {
        let range = self.lock().setup.as_ref().map(|setup| setup.range);
        let range = range.or(self.settings.options.range).or(*self.assigned_cidr.borrow())?;
        let number = last_number(self.desired.borrow().get(uid)?, range)?;
        let mut removed = self.removed.subscribe();
        removed.wait_for(|()| !self.lock().removals.contains(&number)).await.ok()?;
        let is_taken = self.lock().assignments.values().any(|other| other.number == number);
        let was_last = self.lock().released.get(&number).map(|last| last == uid);
        (!is_taken && was_last.unwrap_or_else(|| !self.is_listed(number))).then_some(number)
    }
}

fn last_number(pod: &Pod, range: Range) -> Option<u32> {
    pod.spec.as_ref().filter(|spec| spec.keep_files_on_restart)?;
    range.number_of(pod.status.as_ref()?.pod_ip.parse().ok()?)
}
