//! Relates pods to their lazily loaded images: which must be complete, and whose reads have failed.

use std::{collections::BTreeMap, sync::PoisonError};

use boss_node_images::{ImageGuard, ReadFailure};
use boss_proto::{ids::Uid, v1};
use tokio::sync::mpsc;

use super::PodResources;

const WORKLOAD_KINDS: [&str; 4] = ["ReplicaSet", "StatefulSet", "DaemonSet", "Job"];

impl PodResources {
    /// Pins the images that a pod has already if a workload owns it, and unpins them when it ends.
    pub(super) fn track_workload(&self, uid: &Uid, pod: Option<&v1::Pod>) {
        let metadata = pod.and_then(|pod| pod.metadata.as_ref());
        let mut owners = metadata.iter().flat_map(|metadata| &metadata.owner_references);
        let mut workloads = self.workloads.lock().unwrap_or_else(PoisonError::into_inner);
        let status = pod.and_then(|pod| pod.status.as_ref());
        let is_pinned = owners
            .any(|owner| owner.controller && WORKLOAD_KINDS.contains(&&*owner.kind))
            && status.is_none_or(|status| !matches!(&*status.phase, "Succeeded" | "Failed"));
        let has_changed =
            if is_pinned { workloads.insert(uid.clone()) } else { workloads.remove(uid) };
        if has_changed {
            let mut sandboxes = self.lock();
            let own = sandboxes.iter_mut().filter(|(id, _)| id.uid == uid.as_str());
            for image in own.filter_map(|(_, allocation)| allocation.image.as_mut()) {
                if is_pinned { self.images.pin_content(image) } else { image.unpin_content() }
            }
        }
    }

    /// Pins the image of a workload's container. Image volumes stay lazy: a data set may exceed the disk.
    pub(super) fn pin_for_workload(&self, uid: &Uid, image: &mut ImageGuard) {
        if self.workloads.lock().unwrap_or_else(PoisonError::into_inner).contains(uid) {
            self.images.pin_content(image);
        }
    }

    pub(crate) fn read_failures(&self) -> mpsc::UnboundedReceiver<ReadFailure> {
        self.images.read_failures()
    }

    /// Returns the pod whose read has failed, with the name of its image. If the reader is unknown,
    /// returns all pods that have the content.
    pub(crate) fn readers(&self, failure: &ReadFailure) -> BTreeMap<Uid, String> {
        let mut pods = BTreeMap::new();
        let mut check = |uid: Uid, image: &ImageGuard| {
            if failure.affects(image) {
                let name = image.names.iter().min_by_key(|name| name.contains('@')).cloned();
                pods.insert(uid, name.unwrap_or_else(|| image.digest.to_string()));
            }
        };
        for (id, allocation) in self.lock().iter() {
            allocation.image.iter().for_each(|image| check(id.pod_uid(), image));
        }
        for (uid, guards) in self.lock_volume_images().iter() {
            guards.images.values().for_each(|image| check(uid.clone(), image));
        }
        let is_reader = |uid: &Uid| failure.cgroups.contains(uid.as_str());
        if pods.keys().any(is_reader) {
            pods.retain(|uid, _| is_reader(uid));
        }
        pods
    }
}
