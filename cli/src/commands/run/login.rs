//! Copies the user's registry credentials into an image pull secret that is deleted with the pod.

use std::collections::BTreeMap;

use boss_base::clock::{Clock, SystemClock};
use boss_client::{DeleteOptions, Error, PatchOptions};
use boss_proto::{
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{LocalObjectReference, Object, ObjectMeta, Pod, Secret},
};
use bossctl_runtime::{Failure, Session, terminal};
use serde_json::json;

use crate::commands::image;

/// The type of an image pull secret, and the key of its data.
const TYPE: &str = "kubernetes.io/dockerconfigjson";
const CONFIG: &str = ".dockerconfigjson";

/// An image pull secret that was created for one pod.
pub(super) struct PullSecret(Key);

impl PullSecret {
    /// Creates the secret and references it in the pod, if the user is logged in to the image's
    /// registry. A user who may not create secrets can still run public images.
    pub(super) async fn create(pod: &mut Pod, session: &Session) -> Result<Option<Self>, Failure> {
        let spec = pod.spec.get_or_insert_default();
        let image = spec.containers.first().map_or("", |container| &container.image);
        let image = crate::commands::pod_snapshot::image_to_pull(image, session).await;
        let Some(image) = image else { return Ok(None) };
        let config = image::registry_credentials(&image).await;
        if config.is_empty() {
            return Ok(None);
        }
        let pod_name = pod.metadata.as_ref().map_or("", |metadata| &metadata.name);
        // The secret of an earlier pod with the same name may still exist.
        let name = format!("{pod_name}-login-{:08x}", SystemClock.random_u64() >> 32);
        let metadata = ObjectMeta {
            name: name.clone(),
            namespace: session.namespace.clone(),
            ..ObjectMeta::default()
        };
        let secret = Secret {
            metadata: Some(metadata),
            r#type: TYPE.to_owned(),
            data: BTreeMap::from([(CONFIG.to_owned(), config.into())]),
            ..Secret::default()
        };
        match terminal::with_spinner("writing", session.client.create(secret.into_object())).await {
            Ok(_) => {}
            Err(Error::Forbidden(_)) => {
                terminal::note(&format!(
                    "your credentials for the registry of {image} are not used: you may not create secrets here"
                ));
                return Ok(None);
            }
            Err(error) => {
                return Err(Failure::from_client(format!("cannot create secrets/{name}"), &error));
            }
        }
        pod.spec
            .get_or_insert_default()
            .image_pull_secrets
            .push(LocalObjectReference { name: name.clone() });
        Ok(Some(Self(Key::new(Kind::Secret, &*session.namespace, name))))
    }

    /// Deletes the secret when the pod could not be created.
    pub(super) async fn delete(&self, session: &Session) {
        let _ = session.client.delete(&self.0, &DeleteOptions::default()).await;
    }

    /// Makes the pod the secret's owner, so that the secret is garbage-collected with it.
    pub(super) async fn set_owner(&self, pod: &Object, session: &Session) {
        let metadata = pod.metadata().cloned().unwrap_or_default();
        let owner = json!({ "kind": "Pod", "name": metadata.name, "uid": metadata.uid });
        let patch = json!({ "metadata": { "ownerReferences": [owner] } });
        let options = PatchOptions::default();
        if let Err(error) = session.client.patch(&self.0, &patch, &options).await {
            terminal::note(&format!("{} will not be deleted with the pod: {error}", self.0));
        }
    }
}
