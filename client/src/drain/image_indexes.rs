//! Finds the images that pods of other nodes load from the nodes being drained. The leader moves the
//! indexes of a cordoned node; this module only reports the progress.

use std::fmt;

use boss_proto::{
    image_indexes::{ImagesInUse, lacks_copy},
    kind::Kind,
    object::Resource,
    v1::{ImageIndex, Node, Pod},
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
            .filter(|(_, spec)| lacks_copy(spec, |node| !is_drained(node)))
            .collect();
        if indexes.is_empty() {
            return Ok(Vec::new());
        }
        let pods = self.list(&Query::all(Kind::Pod)).await?.objects;
        let is_elsewhere = |pod: &&Pod| pod.spec.iter().all(|spec| !is_drained(&spec.node_name));
        let used: ImagesInUse<'_> =
            pods.iter().filter_map(Pod::from_object).filter(is_elsewhere).collect();
        indexes.retain(|(_, spec)| used.contains(spec));

        let mut ready = self.api::<Node>("").list().await?.items;
        ready.retain(is_ready);
        let has_target = ready.iter().any(|node| {
            !has_name_in(node, drained) && node.spec.iter().all(|spec| !spec.unschedulable)
        });
        let remaining = indexes.into_iter().map(|(metadata, spec)| RemainingImageIndex {
            name: metadata.name.clone(),
            image: spec.image.clone().unwrap_or_default().name,
            node: spec.nodes.join(", "),
            can_move: has_target && ready.iter().any(|node| has_name_in(node, &spec.nodes)),
        });
        Ok(remaining.collect())
    }
}
