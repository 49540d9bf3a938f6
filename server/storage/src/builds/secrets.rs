//! Finds the secrets of a build, and deletes the temporary Secrets that `Builds.Start` creates.

use std::collections::BTreeSet;

use boss_proto::{
    builds::{BUILD_LABEL, SECRETS_VOLUME},
    key::Key,
    kind::Kind,
    object::Resource,
    v1,
};
use boss_raft_state::{Record, View};
use boss_server_controller::Write;
use boss_server_objects::builds::{CREDENTIALS_SUFFIX, SECRETS_SUFFIX};

use super::{created_ms, engine::Engine, is_unfinished};

/// The Secret that holds a build's secrets, and the keys that its steps may mount.
#[derive(Default)]
pub(super) struct Secrets {
    pub(super) name: String,
    pub(super) ids: BTreeSet<String>,
}

pub(super) fn find(engine: &Engine, build: &Record, pod: &v1::PodSpec) -> Secrets {
    temporary(engine, build).or_else(|| from_volume(pod)).unwrap_or_default()
}

/// The author needs no permission to read this Secret, so it counts only if it was created in the
/// same transaction as the Build.
fn temporary(engine: &Engine, build: &Record) -> Option<Secrets> {
    let name = format!("{}{SECRETS_SUFFIX}", build.key.name);
    let record = engine.get(&Key::new(Kind::Secret, &*build.key.namespace, &*name));
    let record = record.filter(|secret| created_ms(secret) == created_ms(build))?;
    let secret = engine.context.sealer.open(v1::Secret::from_object(&record.object)?).ok()?;
    Some(Secrets { name, ids: secret.data.into_keys().collect() })
}

fn from_volume(pod: &v1::PodSpec) -> Option<Secrets> {
    let volume =
        pod.volumes.iter().find(|volume| volume.name == SECRETS_VOLUME)?.secret.as_ref()?;
    let ids = volume.items.iter().map(|item| item.key.clone()).collect();
    Some(Secrets { name: volume.secret_name.clone(), ids })
}

/// Returns the deletions of the temporary Secrets of canceled builds.
pub(super) fn orphan_deletions(view: &View) -> Vec<Write> {
    let builds = view.list(Kind::Secret, None).filter_map(|secret| {
        let name = &secret.key.name;
        let build = name.strip_suffix(SECRETS_SUFFIX).or(name.strip_suffix(CREDENTIALS_SUFFIX))?;
        Some(Key::new(Kind::Build, &*secret.key.namespace, build))
    });
    let ended: BTreeSet<Key> =
        builds.filter(|key| view.get(key).is_none_or(|build| !is_unfinished(build))).collect();
    ended.iter().flat_map(|build| deletions(view, build)).collect()
}

/// Returns the deletions of a build's temporary Secrets.
pub(super) fn deletions(view: &View, build: &Key) -> Vec<Write> {
    let key = |suffix| Key::new(Kind::Secret, &*build.namespace, format!("{}{suffix}", build.name));
    [SECRETS_SUFFIX, CREDENTIALS_SUFFIX]
        .into_iter()
        .filter_map(|suffix| view.get(&key(suffix)))
        .filter(|secret| secret.metadata().labels.get(BUILD_LABEL) == Some(&build.name))
        .map(|secret| Write::delete(secret))
        .collect()
}
