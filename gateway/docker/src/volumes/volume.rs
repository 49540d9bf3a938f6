//! A PersistentVolumeClaim as a Docker volume. Claims that this API has not created are not volumes,
//! so `docker volume prune` cannot delete them.

use std::{collections::BTreeSet, time::Duration};

use boss_client::{
    Api, DeleteOptions, Error as ApiError,
    watch::{EventKind, Item},
};
use boss_proto::{claims::ERASE_ON_DELETE, ids::Uid, v1};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    annotations,
    container::API_LABEL,
    engine::Engine,
    error::{Error, Result},
    events,
    filters::Labels,
    ids, response,
};

pub(super) const DRIVER: &str = "local";
const ANNOTATION: &str = "boss.dev/docker-volume";
const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";
/// The request of a volume without the option `size`. It is small because Docker reserves nothing.
const SIZE_DEFAULT: &str = "100Mi";
/// How long a new volume waits for a deleted one of the same name to disappear.
const DELETION_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(crate) struct Settings {
    pub(crate) name: String,
    pub(crate) driver: String,
    pub(crate) driver_opts: Labels,
    pub(crate) labels: Labels,
}

pub(crate) struct Volume {
    pub(super) settings: Settings,
    metadata: Box<v1::ObjectMeta>,
}

impl Settings {
    pub(crate) fn name_if_anonymous(&mut self, engine: &Engine) {
        if self.name.is_empty() {
            self.name = ids::random(&*engine.clock);
            self.labels.insert(ANONYMOUS_LABEL.to_owned(), String::new());
        }
    }

    pub(crate) fn is_anonymous(&self) -> bool {
        self.labels.contains_key(ANONYMOUS_LABEL)
    }

    pub(crate) fn validate(&self) -> Result<()> {
        let Self { name, driver, .. } = self;
        if !ids::is_valid_name(name) {
            return Err(Error::invalid(format!(
                "{name:?} is not a valid volume name: use [a-zA-Z0-9][a-zA-Z0-9_.-]*, or an \
                 absolute path for a bind mount"
            )));
        }
        if !driver.is_empty() && driver != DRIVER {
            return Err(Error::unsupported(format!("the volume driver {driver:?}"), "use local"));
        }
        match self.driver_opts.keys().find(|key| *key != "size") {
            Some(key) => Err(Error::unsupported(
                format!("DriverOpts[{key:?}]"),
                "remove it, or use a bind or tmpfs mount",
            )),
            None => Ok(()),
        }
    }

    fn claim(&self, engine: &Engine) -> Result<v1::PersistentVolumeClaim> {
        let mut metadata =
            annotations::metadata(engine, ids::object_name(&self.name), ANNOTATION, self);
        if self.is_anonymous() {
            metadata.annotations.insert(ERASE_ON_DELETE.to_owned(), "true".to_owned());
        }
        let storage = match self.driver_opts.get("size") {
            Some(size) => crate::mounts::parse_size(size)?.to_string(),
            None => SIZE_DEFAULT.to_owned(),
        };
        let resources = Some(v1::VolumeResources {
            requests: Some(v1::StorageAmount { storage }),
            limits: None,
        });
        let spec = Some(v1::PersistentVolumeClaimSpec { resources, ..Default::default() });
        Ok(v1::PersistentVolumeClaim { metadata: Some(metadata), spec, ..Default::default() })
    }
}

impl Volume {
    /// Returns the volume with this name, and creates it if it does not exist.
    pub(crate) async fn ensure(engine: &Engine, settings: &Settings) -> Result<Self> {
        let name = &settings.name;
        let claim = ids::object_name(name);
        let conflict = |problem: &str| {
            Error::conflict(format!("volume {name}: the claim {claim} {problem}; use another name"))
        };
        loop {
            match read_metadata(engine, &claim).await? {
                Some(metadata) if metadata.deletion_timestamp.is_some() => {
                    let gone = Box::pin(wait_until_gone(engine, &metadata));
                    let waited = tokio::time::timeout(DELETION_TIMEOUT, gone).await;
                    waited.map_err(|_| conflict("is still being deleted"))??;
                }
                Some(metadata) => {
                    let volume = Self::of(metadata).filter(|volume| volume.settings.name == *name);
                    return volume.ok_or_else(|| conflict("exists, and is not this Docker volume"));
                }
                None => match api(engine).create(settings.claim(engine)?).await {
                    Err(ApiError::AlreadyExists(_)) => {}
                    created => {
                        let metadata = Box::new(created?.metadata.unwrap_or_default());
                        emit(engine, "create", name);
                        return Ok(Self { settings: settings.clone(), metadata });
                    }
                },
            }
        }
    }

    pub(crate) async fn find(engine: &Engine, name: &str) -> Result<Option<Self>> {
        let metadata = read_metadata(engine, &ids::object_name(name)).await?;
        Ok(metadata.and_then(Self::of).filter(|volume| volume.settings.name == name))
    }

    pub(super) async fn list(engine: &Engine) -> Result<Vec<Self>> {
        let api = api(engine);
        let claims = api.list_by(&api.query().labels(API_LABEL.0)).await?.items;
        Ok(claims.into_iter().filter_map(|claim| Self::of(claim.metadata?)).collect())
    }

    /// Returns the nodes of the volumes that have this label.
    pub(crate) async fn nodes_with(
        engine: &Engine,
        label: &str,
        value: &str,
    ) -> Result<BTreeSet<String>> {
        let api = api(engine);
        let claims = api.list_by(&api.query().labels(API_LABEL.0)).await?.items;
        let node = |claim: v1::PersistentVolumeClaim| {
            Self::of(claim.metadata?)?.settings.labels.get(label).filter(|own| *own == value)?;
            Some(claim.status?.node_name).filter(|node| !node.is_empty())
        };
        Ok(claims.into_iter().filter_map(node).collect())
    }

    pub(crate) async fn delete(&self, engine: &Engine) -> Result<()> {
        let options =
            DeleteOptions { uid: Some(Uid::new(&*self.metadata.uid)), ..Default::default() };
        api(engine).delete(&self.metadata.name, &options).await?;
        emit(engine, "destroy", &self.settings.name);
        Ok(())
    }

    fn of(metadata: v1::ObjectMeta) -> Option<Self> {
        let is_ours = metadata.labels.get(API_LABEL.0).is_some_and(|api| api == API_LABEL.1);
        // A claim that was restored from the trash has kept its labels, but not its annotations.
        let settings = annotations::read(Some(&metadata), ANNOTATION)
            .unwrap_or_else(|| Settings { name: metadata.name.clone(), ..Settings::default() });
        (is_ours && metadata.deletion_timestamp.is_none())
            .then(|| Self { settings, metadata: Box::new(metadata) })
    }

    pub(super) fn describe(&self) -> Value {
        let Settings { name, labels, driver_opts, .. } = &self.settings;
        json!({
            "Name": name, "Driver": DRIVER, "Scope": "local", "Mountpoint": "",
            "CreatedAt": response::rfc3339(self.metadata.creation_timestamp.as_ref()),
            "Labels": labels, "Options": driver_opts,
        })
    }
}

fn api(engine: &Engine) -> Api<v1::PersistentVolumeClaim> {
    engine.client.api(&engine.namespace)
}

async fn read_metadata(engine: &Engine, claim: &str) -> Result<Option<v1::ObjectMeta>> {
    match api(engine).get(claim).await {
        Err(ApiError::NotFound(_)) => Ok(None),
        claim => Ok(claim?.metadata),
    }
}

async fn wait_until_gone(engine: &Engine, claim: &v1::ObjectMeta) -> Result<()> {
    let mut watch = engine.client.watch(api(engine).query().named(&claim.name));
    loop {
        let is_gone = match watch.next().await? {
            Item::Restarted { objects, .. } => objects
                .iter()
                .filter_map(|object| object.metadata())
                .all(|listed| listed.uid != claim.uid),
            Item::Event { kind, .. } => kind == EventKind::Deleted,
            Item::Bookmark(_) | Item::Interrupted(_) => false,
        };
        if is_gone {
            return Ok(());
        }
    }
}

fn emit(engine: &Engine, action: &str, name: &str) {
    events::emit(engine, "volume", action, name, events::attributes(&[("driver", DRIVER)]));
}
