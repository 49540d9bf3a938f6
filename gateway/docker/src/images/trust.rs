//! Keeps users who can write tags from choosing the code of another user's privileged container.

use boss_policy::profile::has_node_access;
use boss_proto::{defaults, lifetime::unix_ms, snapshots, v1};
use futures_util::FutureExt;
use http::StatusCode;

use super::catalog::Image;
use crate::{
    binds,
    container::{Container, Status},
    engine::Engine,
    error::{Error, Result},
    ids,
};

/// Who has decided which image a name refers to.
pub(crate) enum ChosenBy {
    /// The request has named the image by its id.
    Id,
    User(String),
    Unknown,
}

impl ChosenBy {
    /// `image` is the result of [`Image::find`] for `text`.
    pub(super) fn of(image: &Image, text: &str) -> Self {
        let Some(tag) = image.tags.first() else {
            // A shorter prefix, such as `db`, may be meant as a name.
            return if text.len() >= ids::SHORT_LENGTH { Self::Id } else { Self::Unknown };
        };
        match tag.tagged_by.split_once(' ') {
            Some((uid, user)) if uid == image.metadata.uid => Self::User(user.to_owned()),
            _ => Self::Unknown,
        }
    }

    /// Refuses a container with access to its node or to the caller's files, unless they have chosen its image.
    pub(crate) async fn check(&self, engine: &Engine, container: &Container) -> Result<()> {
        let is_allowed = match self {
            Self::Id => true,
            _ if !needs_trust(container) => true,
            Self::User(user) => engine.client.who_am_i().boxed().await?.username == *user,
            Self::Unknown => false,
        };
        if is_allowed {
            return Ok(());
        }
        let message = format!(
            "the container has access to its node or to your files, and the image {} was not named by your Docker client: \
             pull or build it again or, if you trust it, use its id {}",
            container.image(),
            container.image_id
        );
        Err(Error::new(StatusCode::FORBIDDEN, message))
    }
}

/// Refuses the first start of such a container if another snapshot has taken the name of its image's.
pub(crate) async fn require_same_image(engine: &Engine, container: &Container) -> Result<()> {
    if container.status() != Status::Created || !needs_trust(container) {
        return Ok(());
    }
    let api = engine.client.api::<v1::PodSnapshot>(&engine.namespace);
    let names: Vec<&str> = container.pod.spec.iter().flat_map(snapshots::used_by).collect();
    for name in names {
        let created = match api.get(name).boxed().await {
            Err(boss_client::Error::NotFound(_)) => None,
            found => found?.metadata.and_then(|metadata| metadata.creation_timestamp),
        };
        if created.is_none_or(|created| unix_ms(&created) > container.created_ms()) {
            return Err(image_replaced(container));
        }
    }
    Ok(())
}

/// Checks the image again once the pod is stored, because nothing protects its snapshot's name before that.
pub(crate) async fn require_resolved_image(engine: &Engine, container: &Container) -> Result<()> {
    let name = container.pod.spec.iter().flat_map(snapshots::used_by).next();
    let Some(name) = name.filter(|_| needs_trust(container)) else { return Ok(()) };
    match Image::in_snapshot(engine, name).boxed().await? {
        Some(image) if image.id == container.image_id => Ok(()),
        _ => Err(image_replaced(container)),
    }
}

fn image_replaced(container: &Container) -> Error {
    Error::conflict(format!(
        "the container has access to its node or to your files, and its image {} was removed or replaced: \
         create the container again",
        container.image()
    ))
}

fn needs_trust(container: &Container) -> bool {
    let mut spec = container.pod.spec.clone().unwrap_or_default();
    defaults::fill_pod(&mut spec);
    has_node_access(&spec) || binds::are_used(&container.pod)
}
