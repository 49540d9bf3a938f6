//! Fetches the Secrets and ConfigMaps that a pod references. Errors name objects and keys, never a
//! value.

use std::collections::BTreeMap;

use boss_client::{Client, Error as ClientError};
use boss_proto::{
    key::Key,
    kind::Kind,
    references,
    v1::{self, Object, object::Body},
};
use bytes::Bytes;

use crate::config_error::ConfigError;

/// The data of an object, by key.
pub type Content = BTreeMap<String, Bytes>;

/// The fetched objects; `None` for one that does not exist.
pub type FetchedObjects = BTreeMap<Key, Option<Content>>;

/// How a container starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Start {
    /// Its program is started, and waits for all of its inputs.
    New,
    /// Its saved processes continue. Like a running container, it does without the sources of its
    /// variables, its credentials and its service account.
    Wake,
    /// Nothing runs, and only its files are accessed. It also does without the volumes whose
    /// Secret or ConfigMap is missing.
    Files,
}

/// A reference to a Secret or ConfigMap, or to one of its keys.
pub struct Reference<'a> {
    /// Secret or ConfigMap.
    pub kind: Kind,
    /// The object's name in the pod's namespace.
    pub name: &'a str,
    /// `None` for the whole object.
    pub key: Option<&'a str>,
    /// Whether the object or key may be missing.
    pub optional: bool,
}

impl Reference<'_> {
    /// Returns the error for a missing key.
    pub fn missing_key_error(&self, key: &str) -> ConfigError {
        ConfigError::NoKey { kind: self.kind, name: self.name.to_owned(), key: key.to_owned() }
    }
}

/// Fetches all objects that the pod references.
pub async fn read(client: &Client, pod: &v1::Pod) -> Result<FetchedObjects, ConfigError> {
    let namespace = pod.metadata.as_ref().map_or("", |metadata| &metadata.namespace);
    let Some(spec) = &pod.spec else { return Ok(FetchedObjects::new()) };
    let mut fetched = FetchedObjects::new();
    for key in references::of(namespace, spec) {
        let content = read_one(client, &key).await?;
        fetched.insert(key, content);
    }
    Ok(fetched)
}

/// Fetches one object; `None` if it does not exist.
pub async fn read_one(client: &Client, key: &Key) -> Result<Option<Content>, ConfigError> {
    match client.get(key).await {
        Ok(object) => Ok(Some(content(object))),
        Err(ClientError::NotFound(_)) => Ok(None),
        Err(error) => Err(ConfigError::Unreadable { key: key.clone(), source: error.into() }),
    }
}

fn content(object: Object) -> Content {
    match object.body {
        Some(Body::Secret(secret)) => secret.data,
        Some(Body::ConfigMap(map)) => {
            let texts = map.data.into_iter().map(|(key, text)| (key, Bytes::from(text)));
            texts.chain(map.binary_data).collect()
        }
        _ => BTreeMap::new(),
    }
}

/// Looks up the referenced object. Returns `None` if it is missing and optional.
pub fn lookup<'f>(
    namespace: &str,
    reference: &Reference<'_>,
    fetched: &'f FetchedObjects,
) -> Result<Option<&'f Content>, ConfigError> {
    let Reference { kind, name, optional, .. } = reference;
    match fetched.get(&Key::new(*kind, namespace, *name)).and_then(Option::as_ref) {
        None if !optional => Err(ConfigError::NoObject { kind: *kind, name: (*name).to_owned() }),
        content => Ok(content),
    }
}
