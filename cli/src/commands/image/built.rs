//! The built images and the build cache of a namespace.

use std::collections::BTreeMap;

use boss_client::{CollectionOptions, Error};
use boss_proto::{quantity::Bytes, v1};
use bossctl_runtime::{Exit, Failure, Session, terminal};

/// What the NODE column shows for a built image, which every node can run.
pub(super) const ANY_NODE: &str = "<built>";

/// Whether the object is missing, the caller may manage only nodes, or the servers predate builds.
fn is_absent(error: &Error) -> bool {
    matches!(
        error,
        Error::NotFound(_) | Error::Forbidden(_) | Error::Invalid { .. } | Error::Precondition(_)
    )
}

pub(super) async fn list(session: &Session) -> Result<Vec<v1::NodeImage>, Failure> {
    let failure = |error| Failure::from_client("cannot list the built images", &error);
    let tags = match session.client.api::<v1::ImageTag>(&*session.namespace).list().await {
        Ok(tags) if !tags.items.is_empty() => tags.items,
        Err(error) if !is_absent(&error) => return Err(failure(error)),
        _ => return Ok(Vec::new()),
    };
    let snapshots =
        session.client.api::<v1::PodSnapshot>(&*session.namespace).list().await.map_err(failure)?;
    let named =
        |snapshot: v1::PodSnapshot| Some((snapshot.metadata?.name, snapshot.status?.content?));
    let contents: BTreeMap<_, _> = snapshots.items.into_iter().filter_map(named).collect();
    let image = |tag: v1::ImageTagSpec| {
        let content = contents.get(&tag.snapshot_name).cloned().unwrap_or_default();
        let sizes =
            content.layers.iter().map(|layer| layer.size.parse::<Bytes>().unwrap_or_default().0);
        let size = Bytes(sizes.sum()).to_string();
        v1::NodeImage { names: vec![tag.image], digest: content.digest, size, imported: false }
    };
    Ok(tags.into_iter().filter_map(|tag| tag.spec).map(image).collect())
}

/// Removes the built images among `images`, and returns the others.
pub(super) async fn remove(images: &[String], session: &Session) -> Result<Vec<String>, Failure> {
    let mut others = Vec::new();
    for image in images {
        match session.client.untag_image(&session.namespace, image).await {
            Ok(()) => terminal::print(&format!("{ANY_NODE}: {image} removed\n")),
            Err(error) if is_absent(&error) => others.push(image.clone()),
            Err(error) => return Err(Failure::from_client("cannot remove the image", &error)),
        }
    }
    Ok(others)
}

pub(super) async fn prune_cache(session: &Session) -> Result<Exit, Failure> {
    let query = session.client.api::<v1::BuildCacheEntry>(&*session.namespace).query();
    let removed = session.client.delete_collection(&query, &CollectionOptions::default()).await;
    let removed =
        removed.map_err(|error| Failure::from_client("cannot prune the build cache", &error))?;
    terminal::print(&format!("cached steps removed: {}\n", removed.len()));
    Ok(Exit::Ok)
}
