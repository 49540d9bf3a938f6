//! Backups of the registry. Each is a snapshot file, encrypted with its own key, which a sealing
//! key wraps. A backup exists once its manifest does.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, UNIX_EPOCH},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use boss_base::sealing::{self, Envelope, KeyRing};
use bytes::Bytes;
use futures_util::stream::BoxStream;
use serde::{Deserialize, Serialize};

use crate::{
    Bucket, Error,
    parts::{Parts, random},
    repository::join,
};

const DIRECTORY: &str = "backups";
const MANIFEST: &str = "manifest";
/// The age at which a backup without a manifest is deleted. Until then, a former leader may still
/// be writing it.
const ABANDONED_AFTER_MS: u64 = 3_600_000;

/// The description of a backup, which is not encrypted.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Backup {
    /// The time of the backup, in milliseconds since the epoch.
    pub created_ms: u64,
    /// The revision of the registry.
    pub revision: u64,
    /// The size of the snapshot file.
    pub bytes: u64,
    /// The id of the sealing key that is needed to read it.
    pub key_id: String,
    /// The uids of the snapshots in the registry, whose data must stay in the bucket.
    pub snapshots: BTreeSet<String>,
    /// Set for an interim backup, which the next backup of this incarnation replaces.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interim_of: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Manifest {
    backup: Backup,
    parts: Vec<String>,
    wrapped_key: String,
    sealed_key: String,
}

/// Returns the name of a backup of this time. Names sort by time.
fn name_at(unix_ms: u64) -> String {
    let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(unix_ms));
    time.to_string().replace(['-', ':'], "")
}

impl Bucket {
    /// Writes a backup from the chunks of a snapshot file, and returns its name.
    pub async fn write_backup(
        &self,
        backup: Backup,
        keys: &KeyRing,
        chunks: BoxStream<'_, Result<Vec<u8>, Error>>,
    ) -> Result<String, Error> {
        let name = name_at(backup.created_ms);
        let directory = join(DIRECTORY, &name)?;
        let key = random::<32>()?;
        let envelope = keys
            .seal(&backup.key_id, &self.context(&name), &key)
            .map_err(|error| Error::Other(error.to_string()))?;
        let parts = Parts::new(self.clone(), directory.clone(), &key).write("", chunks).await?;
        let manifest = Manifest {
            backup,
            parts,
            wrapped_key: STANDARD.encode(envelope.wrapped_key),
            sealed_key: STANDARD.encode(envelope.ciphertext),
        };
        let json = serde_json::to_vec(&manifest).expect("a manifest has only strings and numbers");
        self.put(&join(&directory, MANIFEST)?, json.into()).await?;
        Ok(name)
    }

    /// Lists the names of the complete backups, oldest first.
    pub async fn backups(&self) -> Result<Vec<String>, Error> {
        let paths = self.list(DIRECTORY).await?;
        let files = paths.iter().filter_map(|path| path.split_once('/'));
        Ok(files.filter(|(_, file)| *file == MANIFEST).map(|(name, _)| name.to_owned()).collect())
    }

    /// Returns the description of a backup.
    pub async fn describe_backup(&self, name: &str) -> Result<Backup, Error> {
        Ok(self.manifest(name).await?.backup)
    }

    /// Streams the snapshot file of a backup.
    pub async fn read_backup(
        &self,
        name: &str,
        keys: &KeyRing,
    ) -> Result<BoxStream<'static, Result<Bytes, Error>>, Error> {
        let manifest = self.manifest(name).await?;
        let directory = join(DIRECTORY, name)?;
        let corrupt = || self.corrupt(&format!("{directory}/{MANIFEST}"));
        let envelope = Envelope {
            key_id: manifest.backup.key_id,
            wrapped_key: STANDARD.decode(manifest.wrapped_key).map_err(|_| corrupt())?,
            ciphertext: STANDARD.decode(manifest.sealed_key).map_err(|_| corrupt())?,
        };
        let key = keys.open(&envelope, &self.context(name)).map_err(|error| match error {
            sealing::Error::UnknownKey { id } => Error::Other(format!(
                "backup {name} needs the sealing key {id}: add its line to the file in sealing.keys"
            )),
            _ => corrupt(),
        })?;
        Ok(Parts::new(self.clone(), directory, &key).read(manifest.parts))
    }

    /// Deletes abandoned backups, and the oldest complete ones beyond `keep`, but never `newest`.
    pub async fn prune_backups(&self, keep: usize, newest: &str, now_ms: u64) -> Result<(), Error> {
        let paths = self.list(DIRECTORY).await?;
        let abandoned_before = name_at(now_ms.saturating_sub(ABANDONED_AFTER_MS));
        for (name, files) in expired(&paths, keep, newest, &abandoned_before) {
            let directory = format!("{DIRECTORY}/{name}");
            self.delete(&directory, vec![MANIFEST.to_owned()]).await?;
            self.delete(&directory, files).await?;
        }
        Ok(())
    }

    /// Deletes the interim backups of an incarnation that directly precede `newest`.
    pub async fn prune_interim_backups(&self, incarnation: u64, newest: &str) -> Result<(), Error> {
        for name in self.backups().await?.iter().rev().filter(|name| name.as_str() < newest) {
            let Manifest { backup, parts, .. } = match self.manifest(name).await {
                Err(error) if error.is_data_loss() => break,
                manifest => manifest?,
            };
            if backup.interim_of != Some(incarnation) {
                break;
            }
            let directory = join(DIRECTORY, name)?;
            self.delete(&directory, vec![MANIFEST.to_owned()]).await?;
            self.delete(&directory, parts).await?;
        }
        Ok(())
    }

    async fn manifest(&self, name: &str) -> Result<Manifest, Error> {
        let path = join(&join(DIRECTORY, name)?, MANIFEST)?;
        serde_json::from_slice(&self.get(&path, None).await?).map_err(|_| self.corrupt(&path))
    }

    fn context<'a>(&'a self, name: &'a str) -> [&'a [u8]; 3] {
        [self.cluster_id.as_bytes(), b"backup", name.as_bytes()]
    }
}

/// Returns the backups to delete, each with its files.
fn expired(
    paths: &BTreeSet<String>,
    keep: usize,
    newest: &str,
    abandoned_before: &str,
) -> Vec<(String, Vec<String>)> {
    let mut backups: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, file) in paths.iter().filter_map(|path| path.split_once('/')) {
        backups.entry(name.to_owned()).or_default().push(file.to_owned());
    }
    backups.remove(newest);
    let mut complete = 1;
    let is_expired = |(name, files): &(String, Vec<String>)| {
        if files.iter().any(|file| file == MANIFEST) {
            complete += 1;
            complete > keep
        } else {
            name.as_str() < abandoned_before
        }
    };
    backups.into_iter().rev().filter(is_expired).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_backups_count_and_the_one_just_written_stays() {
        let paths = ["1/manifest", "2/x.0", "3/manifest", "4/x.0", "5/manifest", "6/manifest"];
        let paths = paths.map(str::to_owned).into();
        for (keep, newest, expected) in
            [(4, "6", "2"), (2, "6", "321"), (1, "6", "5321"), (1, "1", "6532")]
        {
            let names = expired(&paths, keep, newest, "3").into_iter().map(|(name, _)| name);
            assert_eq!(names.collect::<String>(), expected);
        }
    }
}
