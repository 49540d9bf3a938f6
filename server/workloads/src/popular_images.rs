//! Ranks the images of a namespace by how often its pods have used them recently. Pure: no I/O and
//! no clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use boss_proto::{image::Reference, references, snapshots, v1::PodSpec};

/// The number of images that are tracked for one namespace.
const TRACKED_MAX: usize = 64;
/// The age at which a use counts half.
const HALF_LIFE: Duration = Duration::from_secs(60 * 60);
/// An image that has not been used for this long is not ranked.
const IDLE_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The recently used images of one namespace, by full name.
#[derive(Debug, Default)]
pub(super) struct PopularImages(BTreeMap<String, ImageUse>);

#[derive(Debug)]
struct ImageUse {
    /// The decayed number of uses at `last_used`.
    count: f64,
    last_used: Duration,
    /// The node constraints of the last pod that used the image.
    constraints: Box<PodSpec>,
}

impl ImageUse {
    fn count_at(&self, now: Duration) -> f64 {
        self.count * (-now.saturating_sub(self.last_used).div_duration_f64(HALF_LIFE)).exp2()
    }
}

impl PopularImages {
    /// Counts a pod's images, except snapshots, which are in no registry.
    pub(super) fn record(&mut self, pod: &PodSpec, now: Duration) {
        let names: BTreeSet<String> = references::images(pod)
            .filter(|image| snapshots::name_of(image).is_none())
            .filter_map(|image| image.parse::<Reference>().ok())
            .map(|name| name.to_string())
            .collect();
        for name in names {
            let count = 1.0 + self.0.remove(&name).map_or(0.0, |earlier| earlier.count_at(now));
            if self.0.len() == TRACKED_MAX
                && let Some(rarest) = self.sorted(now).pop().map(|(name, _)| name.clone())
            {
                self.0.remove(&rarest);
            }
            let constraints = Box::new(PodSpec {
                node_selector: pod.node_selector.clone(),
                tolerations: pod.tolerations.clone(),
                affinity: pod.affinity.clone(),
                region: pod.region.clone(),
                ..PodSpec::default()
            });
            self.0.insert(name, ImageUse { count, last_used: now, constraints });
        }
    }

    /// Returns the images, most used first, each with the node constraints of its last pod.
    pub(super) fn ranked(&self, now: Duration) -> impl Iterator<Item = (&String, &PodSpec)> {
        self.sorted(now)
            .into_iter()
            .filter(move |(_, image)| image.last_used + IDLE_MAX > now)
            .map(|(name, image)| (name, &*image.constraints))
    }

    fn sorted(&self, now: Duration) -> Vec<(&String, &ImageUse)> {
        let mut images: Vec<_> = self.0.iter().collect();
        images.sort_by(|(_, left), (_, right)| right.count_at(now).total_cmp(&left.count_at(now)));
        images
    }
}

#[cfg(test)]
mod tests {
    use boss_server_fixtures::spec;
    use proptest::prelude::*;

    use super::*;

    fn names(images: &PopularImages, now: Duration) -> Vec<&str> {
        images.ranked(now).map(|(name, _)| name.trim_start_matches("docker.io/library/")).collect()
    }

    #[test]
    fn recent_uses_outweigh_old_ones_and_idle_images_expire() {
        let mut images = PopularImages::default();
        for _ in 0..3 {
            images.record(&spec("image=old:1 image=snapshot.boss.dev/s"), Duration::ZERO);
        }
        images.record(&spec("image=new:1 image=new:1"), HALF_LIFE);
        assert_eq!(names(&images, HALF_LIFE), ["old:1", "new:1"]);
        images.record(&spec("image=new:1"), HALF_LIFE);
        assert_eq!(names(&images, HALF_LIFE), ["new:1", "old:1"]);
        assert_eq!(names(&images, IDLE_MAX), ["new:1"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(16))]

        #[test]
        fn rare_images_never_displace_a_popular_one(
            tags in prop::collection::btree_set(any::<u16>(), 0..200),
        ) {
            let mut images = PopularImages::default();
            images.record(&spec("image=top:1"), Duration::ZERO);
            images.record(&spec("image=top:1"), Duration::ZERO);
            for tag in tags {
                images.record(&spec(&format!("image=rare:{tag}")), Duration::ZERO);
            }
            prop_assert!(images.0.len() <= TRACKED_MAX);
            prop_assert_eq!(names(&images, Duration::ZERO)[0], "top:1");
        }
    }
}
