//! Encrypts Secrets at rest. The leader seals them before they are proposed, and each server opens
//! them for authorized readers. The keys come from a file that the operator provides to each
//! server.

mod key_challenge;

use std::{fmt, path::PathBuf, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use boss_base::{
    sealing::{BadKeys, Envelope, Error as SealError, KeyRing},
    tasks::{OnExit, Tasks},
};
use boss_proto::{
    ids::ClusterId,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{self, Object, Sealed, SealingKey, Secret, object::Body},
    wire::Wire,
};
use boss_raft_state::{Record, View};
use bytes::Bytes;

/// The interval at which the key file is reloaded. An operator typically adds a key and uses it
/// soon afterwards.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The phase of a key that not every voter has proved to hold yet.
pub const WAITING: &str = "Waiting";
/// The phase of the key that seals new writes.
pub const ACTIVE: &str = "Active";
/// The phase of a key whose Secrets are being resealed with the active key.
pub const RETIRING: &str = "Retiring";
/// The phase of a key that no longer seals anything.
pub const RETIRED: &str = "Retired";

/// The reason why a Secret cannot be sealed or opened. It never contains secret data.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No sealing key is active yet.
    #[error("no sealing key is in use yet: {0}")]
    NoActiveKey(String),
    /// The key is missing, or the ciphertext was modified.
    #[error("{0}")]
    Sealing(#[from] SealError),
    /// The ciphertext decrypts, but not to a Secret.
    #[error("the decrypted data cannot be decoded")]
    Unreadable,
}

/// Seals and opens data with this server's keys. Cheap to clone.
#[derive(Clone)]
pub struct Sealer(Arc<SealerState>);

struct SealerState {
    cluster_id: ClusterId,
    file: Option<PathBuf>,
    keys: ArcSwap<KeyRing>,
}

impl fmt::Debug for Sealer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sealer").field(&*self.0.keys.load()).finish()
    }
}

impl Sealer {
    /// Loads the keys from a file. Without a file, the sealer can neither seal nor open.
    pub fn load(cluster_id: ClusterId, file: Option<PathBuf>) -> Result<Self, BadKeys> {
        let keys = file.as_deref().map(KeyRing::load).transpose()?.unwrap_or_default();
        Ok(Self(Arc::new(SealerState { cluster_id, file, keys: ArcSwap::from_pointee(keys) })))
    }

    /// Creates a sealer with these keys, for tests.
    #[must_use]
    pub fn with_keys(cluster_id: ClusterId, keys: KeyRing) -> Self {
        Self(Arc::new(SealerState { cluster_id, file: None, keys: ArcSwap::from_pointee(keys) }))
    }

    /// Starts a task that reloads the key file. An invalid file leaves the keys unchanged.
    pub fn reload_on_change(&self, tasks: &Tasks) {
        let Some(file) = self.0.file.clone() else { return };
        let sealer = self.clone();
        let token = tasks.token();
        tasks.spawn("sealing-keys", OnExit::Log, async move {
            let reload = async {
                loop {
                    tokio::time::sleep(RELOAD_INTERVAL).await;
                    match KeyRing::load(&file) {
                        Ok(keys) if keys.ids().eq(sealer.0.keys.load().ids()) => {}
                        Ok(keys) => {
                            tracing::info!(keys = ?keys, "the sealing keys were reloaded");
                            sealer.0.keys.store(Arc::new(keys));
                        }
                        Err(error) => tracing::warn!(%error, "failed to reload the sealing keys; keeping the previous keys"),
                    }
                }
            };
            token.run_until_cancelled(reload).await;
        });
    }

    /// Returns the loaded keys.
    pub fn keys(&self) -> Arc<KeyRing> {
        self.0.keys.load_full()
    }

    /// Returns the ids of the loaded keys, newest first.
    #[must_use]
    pub fn key_ids(&self) -> Vec<String> {
        self.0.keys.load().ids().map(str::to_owned).collect()
    }

    /// Seals a Secret's data with the active key. The Secret's name and uid must already be final.
    pub fn seal(&self, view: &View, secret: &mut Secret) -> Result<(), Error> {
        let key_id =
            active_key(view).ok_or_else(|| Error::NoActiveKey(no_active_key_reason(view)))?;
        self.seal_with(&key_id, secret)
    }

    /// Seals a Secret's data with the given key.
    pub fn seal_with(&self, key_id: &str, secret: &mut Secret) -> Result<(), Error> {
        let data = std::mem::take(&mut secret.data);
        let plaintext = Secret { data, ..Secret::default() }.to_vec();
        secret.sealed =
            Some(self.seal_bytes(key_id, Kind::Secret, secret.metadata.as_ref(), &plaintext)?);
        Ok(())
    }

    /// Returns the Secret with its data decrypted.
    pub fn open(&self, secret: &Secret) -> Result<Secret, Error> {
        let Some(sealed) = &secret.sealed else { return Ok(secret.clone()) };
        let plaintext = self.open_bytes(sealed, Kind::Secret, secret.metadata.as_ref())?;
        let data = Secret::from_bytes(&plaintext.into()).map_err(|_| Error::Unreadable)?.data;
        Ok(Secret { data, sealed: None, ..secret.clone() })
    }

    /// Seals bytes that belong to an object.
    pub fn seal_bytes(
        &self,
        key_id: &str,
        kind: Kind,
        metadata: Option<&v1::ObjectMeta>,
        plaintext: &[u8],
    ) -> Result<Sealed, Error> {
        let context = self.context(kind, metadata);
        let Envelope { key_id, wrapped_key, ciphertext } = self.0.keys.load().seal(
            key_id,
            &context.each_ref().map(|part| part.as_bytes()),
            plaintext,
        )?;
        Ok(Sealed { key_id, wrapped_key: wrapped_key.into(), ciphertext: ciphertext.into() })
    }

    /// Opens data that [`Sealer::seal_bytes`] sealed.
    pub fn open_bytes(
        &self,
        sealed: &Sealed,
        kind: Kind,
        metadata: Option<&v1::ObjectMeta>,
    ) -> Result<Vec<u8>, Error> {
        let context = self.context(kind, metadata);
        let envelope = Envelope {
            key_id: sealed.key_id.clone(),
            wrapped_key: sealed.wrapped_key.to_vec(),
            ciphertext: sealed.ciphertext.to_vec(),
        };
        Ok(self.0.keys.load().open(&envelope, &context.each_ref().map(|part| part.as_bytes()))?)
    }

    /// Returns a stored object as admission needs it: a Secret is decrypted, and any other object
    /// is unchanged.
    pub fn decrypt_record(&self, record: &Arc<Record>) -> Result<Arc<Record>, Error> {
        if record.kind() != Kind::Secret {
            return Ok(record.clone());
        }
        let Some(secret) = Secret::from_object(&record.object) else { return Ok(record.clone()) };
        let opened = Record::new(self.open(secret)?.into_object());
        Ok(opened.map_or_else(|| record.clone(), Arc::new))
    }

    /// Encodes an object for a caller who may read it.
    pub fn encode_for_reader(&self, record: &Record) -> Result<Bytes, Error> {
        match record.kind() {
            Kind::Secret | Kind::SigningKey => Ok(self.object_for_reader(record)?.to_vec().into()),
            _ => Ok(record.encoded().clone()),
        }
    }

    /// Returns an object as a caller who may read it receives it.
    pub fn object_for_reader(&self, record: &Record) -> Result<Object, Error> {
        record.visit(|object| match Secret::from_object(object) {
            Some(secret) => Ok(self.open(secret)?.into_object()),
            None => Ok(redacted(record)),
        })
    }

    /// Returns the associated data that binds a ciphertext to its object. The key's id is bound as
    /// well.
    fn context(&self, kind: Kind, metadata: Option<&v1::ObjectMeta>) -> [String; 5] {
        let field =
            |part: fn(&v1::ObjectMeta) -> &String| metadata.map(part).cloned().unwrap_or_default();
        [
            self.0.cluster_id.to_string(),
            kind.to_string(),
            field(|metadata| &metadata.namespace),
            field(|metadata| &metadata.name),
            field(|metadata| &metadata.uid),
        ]
    }
}

/// Returns an object for a caller who wrote it but may not be allowed to read it: without secret
/// values and server-only fields.
#[must_use]
pub fn redacted(record: &Record) -> Object {
    let mut object = record.visit(Clone::clone);
    match &mut object.body {
        Some(Body::Secret(secret)) => {
            secret.data.clear();
            secret.sealed = None;
            if let Some(metadata) = &mut secret.metadata {
                // A changed value may get another field manager, so the managers would reveal
                // whether it changed.
                metadata.managed_fields.clear();
                // In manifests exported from Kubernetes, this annotation repeats the values.
                metadata.annotations.remove("kubectl.kubernetes.io/last-applied-configuration");
            }
        }
        Some(Body::SigningKey(key)) => {
            if let Some(spec) = &mut key.spec {
                spec.sealed_private_key = None;
            }
        }
        _ => {}
    }
    object
}

/// Returns the encoding of a redacted object.
#[must_use]
pub fn redacted_bytes(record: &Record) -> Bytes {
    match record.kind() {
        Kind::Secret | Kind::SigningKey => redacted(record).to_vec().into(),
        _ => record.encoded().clone(),
    }
}

/// Returns the id of the key that seals new writes.
#[must_use]
pub fn active_key(view: &View) -> Option<String> {
    keys_in_phase(view, ACTIVE).next().map(|(record, _)| record.key.name.clone())
}

/// Returns the sealing keys in a phase.
pub fn keys_in_phase<'a>(
    view: &'a View,
    phase: &'static str,
) -> impl Iterator<Item = (&'a Arc<Record>, &'a SealingKey)> {
    let keys = view.list(Kind::SealingKey, None);
    let keys = keys.filter_map(|record| Some((record, SealingKey::from_object(&record.object)?)));
    keys.filter(move |(_, key)| key.spec.as_ref().is_some_and(|spec| spec.phase == phase))
}

/// Returns the registry key of a SealingKey object.
#[must_use]
pub fn key_of(id: &str) -> Key {
    Key::cluster(Kind::SealingKey, id)
}

fn no_active_key_reason(view: &View) -> String {
    let message = view.list(Kind::SealingKey, None).find_map(|record| {
        let spec = SealingKey::from_object(&record.object)?.spec.as_ref()?;
        (!spec.message.is_empty()).then(|| spec.message.clone())
    });
    message.unwrap_or_else(|| {
        "every server must hold the same key; see the operator's manual".to_owned()
    })
}

#[cfg(test)]
mod tests;
