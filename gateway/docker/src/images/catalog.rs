//! Finds the images of the namespace, and names them.

use std::collections::BTreeMap;

use boss_client::Error as ApiError;
use boss_dockerfile::ImageConfig;
use boss_proto::{builds, image::Reference, lifetime, snapshots, v1};

use super::{config, names};
use crate::{
    container::API_LABEL,
    engine::Engine,
    error::{Error, Result},
    ids,
};

/// The annotation that admission sets to `SNAPSHOT_UID USER` whenever a write changes it or the spec.
const TAGGED_BY: &str = "boss.dev/tagged-by";

pub(super) struct Image {
    /// `sha256:HEX`, which depends only on the layers and the configuration.
    pub(super) id: String,
    /// The metadata of the PodSnapshot.
    pub(super) metadata: Box<v1::ObjectMeta>,
    pub(super) content: Box<v1::ImageContent>,
    pub(super) config: Box<ImageConfig>,
    /// False for a pod's snapshot, which is an image only while it has a tag.
    pub(super) is_built: bool,
    pub(super) tags: Vec<Tag>,
}

#[derive(Clone)]
pub(super) struct Tag {
    /// It has a digest instead of a tag if the image was pulled by digest.
    pub(super) name: Reference,
    /// The name by digest, if the image was pulled under this name.
    pub(super) pinned: Option<Reference>,
    /// Whether a Docker client has created it.
    pub(super) is_from_docker: bool,
    pub(super) tagged_by: String,
    is_public: bool,
    pub(super) snapshot: String,
}

impl Tag {
    fn of(tag: v1::ImageTag) -> Option<Self> {
        let spec = tag.spec?;
        let mut metadata = tag.metadata?;
        let name: Reference = spec.image.parse().ok()?;
        let pulled = spec.pulled.unwrap_or_default();
        let pinned = pulled.digest.parse().ok().map(|digest| name.at(digest));
        let name =
            pinned.clone().filter(|pinned| names::stored(pinned) == spec.image).unwrap_or(name);
        let is_from_docker = metadata.labels.get(API_LABEL.0).is_some_and(|api| api == API_LABEL.1);
        Some(Self {
            name,
            pinned,
            is_from_docker,
            tagged_by: metadata.annotations.remove(TAGGED_BY).unwrap_or_default(),
            is_public: pulled.public,
            snapshot: spec.snapshot_name,
        })
    }

    pub(super) async fn list(engine: &Engine) -> Result<Vec<Self>> {
        let tags = engine.client.api::<v1::ImageTag>(&engine.namespace);
        Ok(tags.list().await?.items.into_iter().filter_map(Self::of).collect())
    }

    pub(super) fn matches(&self, name: &Reference) -> bool {
        match name.digest() {
            Some(digest) => self.pinned == Some(name.at(digest.clone())),
            None => self.name == *name,
        }
    }
}

impl Image {
    /// Returns `None` for a snapshot that no container can start from.
    fn of(snapshot: v1::PodSnapshot) -> Option<Self> {
        if snapshots::obstacle(&snapshot).is_some() {
            return None;
        }
        let content = snapshot.status?.content.filter(|content| content.files.is_empty())?;
        let config = config::of(&content)?;
        Some(Self {
            id: format!("sha256:{}", ids::hash(&config::document(&content, &config))),
            metadata: Box::new(snapshot.metadata?),
            content: Box::new(content),
            config: Box::new(config),
            is_built: snapshot.spec?.pod_name.is_empty(),
            tags: Vec::new(),
        })
    }

    /// Reads the image in a snapshot, without its tags.
    pub(super) async fn in_snapshot(engine: &Engine, name: &str) -> Result<Option<Self>> {
        let snapshots = engine.client.api::<v1::PodSnapshot>(&engine.namespace);
        Ok(optional(snapshots.get(name).await)?.and_then(Self::of))
    }

    /// Lists the images, newest first.
    pub(super) async fn list(engine: &Engine) -> Result<Vec<Self>> {
        let mut tags: BTreeMap<String, Vec<Tag>> = BTreeMap::new();
        for tag in Tag::list(engine).await? {
            tags.entry(tag.snapshot.clone()).or_default().push(tag);
        }
        let snapshots = engine.client.api::<v1::PodSnapshot>(&engine.namespace);
        let mut by_id = BTreeMap::new();
        for image in snapshots.list().await?.items.into_iter().filter_map(Self::of) {
            let own = tags.remove(&image.metadata.name).unwrap_or_default();
            if image.is_built || !own.is_empty() {
                by_id.entry(image.id.clone()).or_insert(image).tags.extend(own);
            }
        }
        let mut images: Vec<Self> = by_id.into_values().collect();
        images.sort_by_key(|image| std::cmp::Reverse(image.created_ms()));
        Ok(images)
    }

    /// Finds an image by a name, or by a prefix of its id. It has only the tag that has matched.
    pub(super) async fn find(engine: &Engine, text: &str) -> Result<Self> {
        let missing = || Error::not_found(format!("No such image: {text}"));
        let hex = text.strip_prefix("sha256:").unwrap_or(text);
        let is_id = !hex.is_empty() && hex.bytes().all(|byte| byte.is_ascii_hexdigit());
        let name = if is_id {
            hex.parse().ok().filter(|_| hex == text)
        } else {
            Some(names::parse(text)?)
        };
        if let Some(name) = name
            && let Some(image) = Self::named(engine, &name).await?
        {
            return Ok(image);
        }
        if !is_id {
            return Err(missing());
        }
        let prefix = format!("sha256:{hex}");
        let mut images = Self::list(engine).await?;
        images.retain(|image| image.id.starts_with(&prefix));
        if images.len() > 1 {
            return Err(Error::invalid(format!("multiple IDs found with provided prefix: {text}")));
        }
        images.pop().map(|image| Self { tags: Vec::new(), ..image }).ok_or_else(missing)
    }

    async fn named(engine: &Engine, name: &Reference) -> Result<Option<Self>> {
        let tags = engine.client.api::<v1::ImageTag>(&engine.namespace);
        let tag = match builds::tag_name(&name.to_string()) {
            Some(object) => optional(tags.get(&object).await)?.and_then(Tag::of),
            None => Tag::list(engine).await?.into_iter().find(|tag| tag.matches(name)),
        };
        let Some(tag) = tag else { return Ok(None) };
        let image = Self::in_snapshot(engine, &tag.snapshot).await?;
        Ok(image.map(|image| Self { tags: vec![tag], ..image }))
    }

    pub(super) async fn find_with_tags(engine: &Engine, text: &str) -> Result<Self> {
        let mut image = Self::find(engine, text).await?;
        image.tags = Tag::list(engine).await?;
        image.tags.retain(|tag| tag.snapshot == image.metadata.name);
        Ok(image)
    }

    /// Returns the images that `text` names, with only the tags that it names: all for a
    /// repository, and none for an id.
    pub(super) async fn select(engine: &Engine, text: &str) -> Result<Vec<Self>> {
        let name = names::parse(text).ok();
        if let Some(name) = name.as_ref().filter(|_| names::is_repository(text)) {
            let repository = names::repository(name);
            let mut images = Self::list(engine).await?;
            for image in &mut images {
                image.tags.retain(|tag| names::repository(&tag.name) == repository);
            }
            images.retain(|image| !image.tags.is_empty());
            if !images.is_empty() {
                return Ok(images);
            }
        }
        Ok(vec![Self::find(engine, text).await?])
    }

    /// Gives the image a name, and returns whether it did not have that yet.
    pub(super) async fn tag(
        &self,
        engine: &Engine,
        name: &Reference,
        pulled: Option<v1::PulledImage>,
    ) -> Result<bool> {
        let mut new = builds::new_tag(&engine.namespace, &names::stored(name), &self.metadata.name)
            .ok_or_else(|| {
                Error::invalid(format!("cannot tag an image as {name}: use NAME[:TAG]"))
            })?;
        new.spec.get_or_insert_default().pulled.clone_from(&pulled);
        new.metadata.get_or_insert_default().labels = tag_labels();
        let object = new.metadata.get_or_insert_default().name.clone();
        let tags = engine.client.api::<v1::ImageTag>(&engine.namespace);
        let is_current = |spec: &v1::ImageTagSpec| {
            spec.snapshot_name == self.metadata.name && spec.pulled == pulled
        };
        loop {
            let stored = optional(tags.get(&object).await)?;
            let is_new = !stored.as_ref().and_then(|old| old.spec.as_ref()).is_some_and(is_current);
            let written = match stored {
                Some(mut tag) => {
                    tag.spec.clone_from(&new.spec);
                    tag.metadata
                        .get_or_insert_default()
                        .annotations
                        .insert(TAGGED_BY.to_owned(), String::new());
                    tags.update(tag).await
                }
                None => tags.create(new.clone()).await,
            };
            if !matches!(written, Err(ApiError::Conflict { .. } | ApiError::AlreadyExists(_))) {
                return Ok(written.map(|_| is_new)?);
            }
        }
    }

    /// Pods name a public image in its registry, so that policies and signatures apply to it.
    pub(super) fn pod_reference(&self) -> String {
        let public =
            self.tags.iter().filter(|tag| tag.is_public).find_map(|tag| tag.pinned.as_ref());
        public.map_or_else(|| snapshots::image(&self.metadata.name), ToString::to_string)
    }

    pub(super) fn repo_tags(&self) -> Vec<String> {
        let tagged = self.tags.iter().filter(|tag| tag.name.digest().is_none());
        tagged.map(|tag| names::familiar(&tag.name)).collect()
    }

    pub(super) fn size(&self) -> u64 {
        self.content.layers.iter().map(snapshots::blob_bytes).sum()
    }

    pub(super) fn created_ms(&self) -> u64 {
        self.metadata.creation_timestamp.as_ref().map_or(0, lifetime::unix_ms)
    }

    pub(super) fn annotation(&self, key: &str) -> &str {
        self.metadata.annotations.get(key).map_or("", String::as_str)
    }
}

pub(super) fn tag_labels() -> BTreeMap<String, String> {
    [(API_LABEL.0.to_owned(), API_LABEL.1.to_owned())].into()
}

/// Turns a missing object into `None`.
pub(super) fn optional<T>(result: Result<T, ApiError>) -> Result<Option<T>> {
    match result {
        Err(ApiError::NotFound(_)) => Ok(None),
        result => Ok(Some(result?)),
    }
}
