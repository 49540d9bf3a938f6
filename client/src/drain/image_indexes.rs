//! Finds the images that pods of other nodes load from the nodes being drained. The leader moves the
//! indexes of a cordoned node, and nodes copy imported images; this module only reports the progress.

use std::{
    collections::{HashMap, HashSet},
    fmt,
};

use boss_proto::{
    image_indexes::{ImagesInUse, Origin, lacks_copy},
    intent::PodPhase,
    kind::Kind,
    object::Resource,
    v1::{ImageIndex, ImageIndexSpec, Node, Pod, PodSnapshot},
};

use super::snapshots::{has_name_in, is_ready};
use crate::{Client, Error, Query};

/// An ImageIndex that pods of other nodes need, and that only a drained node stores.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemainingImageIndex {
    /// The name of the ImageIndex.
    pub name: String,
    /// The image's reference.
    pub image: String,
    /// The drained node.
    pub node: String,
    /// Whether it can be moved to another node now.
    pub can_move: bool,
}

impl fmt::Display for RemainingImageIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { image, node, can_move, .. } = self;
        let state = if *can_move { "has not moved yet" } else { "cannot move now" };
        write!(f, "pods of other nodes load the image {image} from {node}, and its index {state}")
    }
}

impl Client {
    /// Returns the ImageIndexes that keep pods of other nodes dependent on the `drained` ones.
    pub async fn remaining_image_indexes(
        &self,
        drained: &[String],
    ) -> Result<Vec<RemainingImageIndex>, Error> {
        let indexes = match self.list(&Query::all(Kind::ImageIndex)).await {
            Ok(list) => list.objects,
            Err(error @ (Error::Unavailable(_) | Error::Timeout(_) | Error::Overloaded(_))) => {
                return Err(error);
            }
            // Servers before release 0.5.0 lack the kind, and an operator may lack the permission.
            Err(_) => Vec::new(),
        };
        let is_drained = |node: &str| drained.iter().any(|name| name == node);
        let mut indexes: Vec<_> = indexes
            .iter()
            .filter_map(ImageIndex::from_object)
            .filter_map(|index| index.metadata.as_ref().zip(index.spec.as_ref()))
            .filter(|(_, spec)| {
                lacks_copy(spec, |node| !is_drained(node))
                    || (is_imported(spec)
                        && !spec.in_bucket
                        && spec.nodes.iter().all(|node| is_drained(node)))
            })
            .collect();
        if indexes.is_empty() {
            return Ok(Vec::new());
        }
        let mut ready = self.api::<Node>("").list().await?.items;
        ready.retain(is_ready);
        let staying: Vec<_> = ready.iter().filter(|node| !has_name_in(node, drained)).collect();
        let pods = self.list(&Query::all(Kind::Pod)).await?.objects;
        let is_elsewhere = |pod: &&Pod| pod.spec.iter().all(|spec| !is_drained(&spec.node_name));
        let pods: Vec<_> = pods.iter().filter_map(Pod::from_object).filter(is_elsewhere).collect();
        // An operator may lack the permission.
        let snapshots = match self.api::<PodSnapshot>("").list().await {
            Err(Error::Forbidden(_)) => Vec::new(),
            list => list?.items,
        };
        let used = images_in_use(&pods, &snapshots);
        let running = running_on(&pods, &staying);
        indexes.retain(|(_, spec)| match is_imported(spec) {
            true => running.contains(spec) && !staying.iter().any(|node| has_imported(node, spec)),
            false => used.contains(spec),
        });

        let has_target =
            staying.iter().any(|node| node.spec.iter().all(|spec| !spec.unschedulable));
        let remaining = indexes.into_iter().map(|(metadata, spec)| RemainingImageIndex {
            name: metadata.name.clone(),
            image: spec.image.clone().unwrap_or_default().name,
            node: spec.nodes.join(", "),
            can_move: (has_target || is_imported(spec))
                && ready.iter().any(|node| has_name_in(node, &spec.nodes)),
        });
        Ok(remaining.collect())
    }
}

fn is_imported(spec: &ImageIndexSpec) -> bool {
    spec.image.as_ref().and_then(Origin::of) == Some(Origin::Import)
}

fn has_imported(node: &Node, spec: &ImageIndexSpec) -> bool {
    let mut images = node.status.iter().flat_map(|status| &status.images);
    images
        .any(|image| image.imported && spec.image.iter().any(|indexed| indexed.id == image.digest))
}

fn images_in_use<'a>(pods: &[&'a Pod], snapshots: &'a [PodSnapshot]) -> ImagesInUse<'a> {
    let by_name: HashMap<_, _> = (snapshots.iter())
        .filter_map(|snapshot| {
            let metadata = snapshot.metadata.as_ref()?;
            Some(((metadata.namespace.clone(), metadata.name.clone()), snapshot))
        })
        .collect();
    let mut used: ImagesInUse<'_> = pods.iter().copied().collect();
    for pod in pods {
        let namespace = pod.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
        used.add_bases(pod, |name| by_name.get(&(namespace.to_owned(), name.to_owned())).copied());
    }
    used
}

/// Returns the images of the pods that run on these nodes. A node soon copies those that were imported.
fn running_on<'a>(pods: &[&'a Pod], nodes: &[&Node]) -> ImagesInUse<'a> {
    let names: HashSet<_> =
        nodes.iter().flat_map(|node| &node.metadata).map(|it| &it.name).collect();
    let is_running = |pod: &&Pod| {
        PodPhase::of(pod) == PodPhase::Running
            && pod.spec.iter().any(|spec| names.contains(&spec.node_name))
    };
    pods.iter().copied().filter(is_running).collect()
}
