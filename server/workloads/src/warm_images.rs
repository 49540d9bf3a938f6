//! Chooses the images to pre-pull for the namespaces that opt in. The counts are kept in memory, and a
//! new leader starts from the pods that exist.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use boss_proto::{kind::Kind, v1::PodSpec};
use boss_raft::Watcher;
use boss_raft_state::{Record, View};
use boss_server_controller::Leader;
use boss_server_objects::warm_images::{ANNOTATION, parse_count};

use super::popular_images::PopularImages;

/// The image use of the namespaces that opt in.
#[derive(Default)]
pub(super) struct WarmImages {
    namespaces: HashMap<String, WarmNamespace>,
    /// `None` while no namespace opts in. A list would miss short-lived pods.
    pods: Option<Watcher>,
}

struct WarmNamespace {
    record: Arc<Record>,
    count: usize,
    images: PopularImages,
}

impl WarmImages {
    /// Whether any namespace opts in.
    pub(super) fn is_enabled(&self) -> bool {
        !self.namespaces.is_empty()
    }

    /// Counts the pods that were created since the last call, and reads the namespaces' settings.
    pub(super) fn update(&mut self, leader: &Leader, view: &View, now: Duration) {
        self.count_new_pods(view, now);
        let mut previous = std::mem::take(&mut self.namespaces);
        for record in view.list(Kind::Namespace, None).filter(|record| !record.is_terminating()) {
            let count = record.metadata().annotations.get(ANNOTATION);
            let Some(count @ 1..) = count.and_then(|text| parse_count(text)) else { continue };
            let name = &record.key.name;
            let images = previous.remove(name).map(|namespace| namespace.images);
            let images = images.unwrap_or_else(|| {
                let mut images = PopularImages::default();
                for pod in view.list(Kind::Pod, Some(name.as_str())) {
                    count_pod(&mut images, pod, now);
                }
                images
            });
            let record = Arc::clone(record);
            self.namespaces.insert(name.clone(), WarmNamespace { record, count, images });
        }
        if !self.is_enabled() {
            self.pods = None;
        } else if self.pods.is_none() {
            self.pods = Some(leader.watch(Kind::Pod, view.revision()));
        }
    }

    /// Returns each image to pre-pull with its namespace and node constraints. Only images that some
    /// node has pulled qualify, so misspelled and imported names are never sent to a registry.
    pub(super) fn select(&self, view: &View, now: Duration) -> Vec<(Arc<Record>, String, PodSpec)> {
        let mut selected = Vec::new();
        if !self.is_enabled() {
            return selected;
        }
        let pulled: HashSet<&String> = view
            .list(Kind::Node, None)
            .filter_map(|record| record.node()?.status.as_ref())
            .flat_map(|status| &status.images)
            .filter(|image| !image.imported)
            .flat_map(|image| &image.names)
            .collect();
        for WarmNamespace { record, count, images } in self.namespaces.values() {
            let ranked = images.ranked(now).filter(|(name, _)| pulled.contains(name));
            for (name, constraints) in ranked.take(*count) {
                selected.push((Arc::clone(record), name.clone(), constraints.clone()));
            }
        }
        selected
    }

    fn count_new_pods(&mut self, view: &View, now: Duration) {
        while let Some(watcher) = &mut self.pods {
            let Ok(events) = watcher.take(view) else {
                // The watch has expired. The ranking tolerates a gap.
                self.pods = None;
                return;
            };
            if events.is_empty() {
                return;
            }
            for event in events.iter().filter(|event| event.previous.is_none()) {
                if let Some(namespace) = self.namespaces.get_mut(&event.record.key.namespace) {
                    count_pod(&mut namespace.images, &event.record, now);
                }
            }
        }
    }
}

fn count_pod(images: &mut PopularImages, pod: &Record, now: Duration) {
    if let Some(spec) = pod.inspect_pod(|pod| pod.spec.clone()) {
        images.record(&spec, now);
    }
}
