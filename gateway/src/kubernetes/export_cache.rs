//! A cache of the JSON of recently listed or watched objects. Exporting costs several times more
//! than the rest of a read, and many clients read the same versions. It bypasses no authorization:
//! a caller must already have the object to look it up.

use std::{
    collections::BTreeMap,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::tasks::{OnExit, Tasks};
use boss_kubernetes::{Form, export};
use boss_proto::{kind::Kind, v1::Object};

use super::response;

/// The size limit of one generation: about 15,000 pods.
const BYTES_MAX: usize = 48 * 1024 * 1024;
/// Larger objects are mostly text, which is cheap to export.
const ENTRY_BYTES_MAX: usize = 64 * 1024;
/// Entries that are not read for two of these periods are dropped.
const PERIOD: Duration = Duration::from_secs(120);

/// A two-generation cache. Clones share it.
#[derive(Clone, Default)]
pub(super) struct ExportCache(Arc<Mutex<Generations>>);

#[derive(Default)]
struct Generations {
    young: Generation,
    old: Generation,
    /// The size of `young`.
    bytes: usize,
}

/// The resource version and JSON of objects, keyed by form and uid.
type Generation = BTreeMap<(Form, String), (u64, Arc<[u8]>)>;

impl ExportCache {
    /// Creates a cache with a background task that evicts unread entries.
    pub(super) fn start(tasks: &Tasks) -> Self {
        let cache = Self::default();
        let token = tasks.token();
        let rotator = cache.clone();
        tasks.spawn("export-cache", OnExit::Log, async move {
            while token.run_until_cancelled(tokio::time::sleep(PERIOD)).await.is_some() {
                let _dropped = rotator.lock().rotate();
            }
        });
        cache
    }

    /// Appends the object's JSON. The object must be exactly what was stored at its resource version.
    pub(super) fn write(&self, bytes: &mut Vec<u8>, object: &Object, form: Form) {
        // Secrets must not stay in memory in clear text, and a quota's usage changes without a new version.
        // The same goes for a custom object when its definition changes.
        let is_cached =
            !matches!(form.kind(), Kind::Secret | Kind::Custom(_) | Kind::ResourceQuota);
        let Some(metadata) = object.metadata().filter(|_| is_cached) else {
            return response::write(bytes, &export(object, form));
        };
        let key = (form, metadata.uid.clone());
        let version = metadata.resource_version;
        let found = self.lock().get(&key, version);
        if let Some(json) = found {
            return bytes.extend_from_slice(&json);
        }
        let start = bytes.len();
        response::write(bytes, &export(object, form));
        if bytes.len() - start <= ENTRY_BYTES_MAX {
            let json = bytes[start..].into();
            let _dropped = self.lock().insert(key, version, json);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Generations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Generations {
    fn get(&mut self, key: &(Form, String), version: u64) -> Option<Arc<[u8]>> {
        if let Some((cached, json)) = self.young.get(key) {
            return (*cached == version).then(|| json.clone());
        }
        let (key, (_, json)) =
            self.old.remove_entry(key).filter(|(_, (cached, _))| *cached == version)?;
        self.insert(key, version, json.clone());
        Some(json)
    }

    /// Inserts an entry. Returns any evicted generation, to be dropped outside the lock.
    fn insert(&mut self, key: (Form, String), version: u64, json: Arc<[u8]>) -> Option<Generation> {
        let dropped = (self.bytes + json.len() > BYTES_MAX).then(|| self.rotate());
        self.bytes += json.len();
        self.bytes -=
            self.young.insert(key, (version, json)).map_or(0, |(_, replaced)| replaced.len());
        dropped
    }

    fn rotate(&mut self) -> Generation {
        self.bytes = 0;
        mem::replace(&mut self.old, mem::take(&mut self.young))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the JSON has this name, which distinguishes a fresh export from a cached entry.
    fn is_exported(cache: &ExportCache, kind: Kind, version: u64, name: &str) -> bool {
        let mut object = Object::empty(kind);
        let metadata = object.metadata_mut().unwrap();
        (metadata.uid, metadata.resource_version, metadata.name) =
            ("u".into(), version, name.into());
        let mut bytes = Vec::new();
        cache.write(&mut bytes, &object, Form::preferred(kind));
        serde_json::from_slice::<serde_json::Value>(&bytes).unwrap()["metadata"]["name"] == name
    }

    #[test]
    fn a_version_is_exported_once_until_it_has_not_been_read_for_two_periods() {
        let cache = ExportCache::default();
        assert!(is_exported(&cache, Kind::Pod, 1, "a") && is_exported(&cache, Kind::Pod, 2, "b"));
        cache.lock().rotate();
        assert!(!is_exported(&cache, Kind::Pod, 2, "c"));
        cache.lock().rotate();
        cache.lock().rotate();
        assert!(is_exported(&cache, Kind::Pod, 2, "d"));
    }

    #[test]
    fn secrets_and_quotas_are_never_cached() {
        let cache = ExportCache::default();
        for kind in [Kind::Secret, Kind::ResourceQuota] {
            assert!(is_exported(&cache, kind, 1, "a") && is_exported(&cache, kind, 1, "b"));
        }
    }
}
