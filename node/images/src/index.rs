//! The index of the store's images and their names, kept in one file that is replaced atomically.
//! Build steps are too many to rewrite it for each: their records are appended to a journal
//! until the next save.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use boss_base::files::{PRIVATE, write_atomic};
use serde::{Deserialize, Serialize};

use super::{Digest, Error, ImageConfig, Login, Reference, digest};

/// The format version of the whole store directory.
const FORMAT: u32 = 1;
const FILE: &str = "index.json";
pub(super) const JOURNAL: &str = "index.journal";

/// One image.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Record {
    /// The digest of the manifest.
    pub(super) digest: Digest,
    /// The fully qualified names. Each belongs to one image only.
    pub(super) names: BTreeSet<String>,
    pub(super) config: ImageConfig,
    /// The layers, lowest first.
    pub(super) layers: Vec<Digest>,
    pub(super) size_bytes: u64,
    /// The time of last use, in seconds since the Unix epoch.
    pub(super) last_used_s: u64,
    /// The callers that may use the image without asking a registry.
    #[serde(default)]
    pub(super) access: Access,
    #[serde(default)]
    pub(super) source: Source,
    /// Each name under which a signature was verified, with the key that made it.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) verified: BTreeSet<(String, String)>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) snapshot: Option<Snapshot>,
    /// Set if the image was loaded from its index. This copy is then only a cache.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) lazy: Option<super::indexed::Subject>,
}

/// The additional record of an image that is a snapshot.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Snapshot {
    /// The uid of its PodSnapshot.
    pub(super) uid: String,
    pub(super) content: boss_proto::v1::ImageContent,
    /// The snapshot predates a restore of the cluster from a backup, and the restored cluster has
    /// not confirmed it yet.
    #[serde(default)]
    pub(super) is_orphan: bool,
}

/// The origin of an image. If an image has several origins, the variant declared last takes
/// precedence.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Source {
    /// Older agents did not record it.
    #[default]
    Unknown,
    Registry,
    Import,
}

impl Record {
    /// The layers, without the files of a snapshot.
    pub(super) fn rootfs_layers(&self) -> &[Digest] {
        let count = self.snapshot.as_ref().map(|snapshot| snapshot.content.layers.len());
        count.and_then(|count| self.layers.get(..count)).unwrap_or(&self.layers)
    }

    /// Whether other nodes may copy it for any pod.
    pub(super) fn is_imported(&self) -> bool {
        self.snapshot.is_none() && !self.is_collectable()
    }

    /// Whether garbage collection may remove the image: only what can be fetched again.
    pub(super) fn is_collectable(&self) -> bool {
        match self.source {
            _ if self.lazy.is_some() => self.snapshot.is_none(),
            Source::Registry => true,
            Source::Import => false,
            // Infer the source. Older agents recorded credentials, or both a tag and an index
            // digest, only for pulled images.
            Source::Unknown => {
                let digests =
                    self.names.iter().map(|name| name.split_once('@').map(|parts| parts.1));
                let has_tag = digests.clone().any(|digest| digest.is_none());
                let has_index = digests.flatten().any(|digest| digest != self.digest.as_str());
                self.access != Access::Public || (has_tag && has_index)
            }
        }
    }
}

/// The logins to which a registry has served an image. Other callers must ask the registry first,
/// so that sharing a node does not bypass authentication.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Access {
    /// The image was imported, or pulled without a login.
    #[default]
    #[serde(rename = "anybody")]
    Public,
    /// Fingerprints of logins.
    Logins(BTreeSet<String>),
}

impl Access {
    pub(super) fn for_login(fingerprint: String) -> Self {
        Self::Logins([fingerprint].into())
    }

    /// Whether `self` allows every caller that `other` allows.
    pub(super) fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Public, _) => true,
            (Self::Logins(_), Self::Public) => false,
            (Self::Logins(logins), Self::Logins(other)) => other.is_subset(logins),
        }
    }

    fn merge(&mut self, other: &Self) {
        match (&mut *self, other) {
            (Self::Logins(logins), Self::Logins(other)) => logins.extend(other.iter().cloned()),
            _ => *self = Self::Public,
        }
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Contents {
    format: u32,
    /// Makes the fingerprints of logins useless outside this store.
    salt: String,
    #[serde(default)]
    incarnation: u64,
    images: Vec<Record>,
}

#[derive(Deserialize)]
struct FormatHeader {
    format: u32,
}

/// The records, in memory and on disk.
#[derive(Debug)]
pub(super) struct Index {
    path: PathBuf,
    salt: String,
    /// The incarnation of the cluster that the snapshots belong to, except for orphans.
    pub(super) incarnation: u64,
    images: BTreeMap<Digest, Record>,
}

impl Index {
    /// Reads the index. A missing or corrupt one is treated as empty, since images can be fetched
    /// again.
    pub(super) fn open(dir: &Path) -> Result<Self, Error> {
        let path = dir.join(FILE);
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Ok(Self {
                    path,
                    salt: new_salt(),
                    incarnation: 0,
                    images: BTreeMap::new(),
                });
            }
            read => read.map_err(Error::io("read", &path))?,
        };
        if let Ok(FormatHeader { format: found }) = serde_json::from_slice(&bytes)
            && found > FORMAT
        {
            return Err(Error::NewerFormat { dir: dir.to_owned(), found, supported: FORMAT });
        }
        let contents = serde_json::from_slice::<Contents>(&bytes).unwrap_or_else(|error| {
            tracing::warn!(file = %path.display(), %error, "the image index is corrupt; images will be pulled again");
            Contents { format: FORMAT, salt: new_salt(), incarnation: 0, images: Vec::new() }
        });
        let Contents { salt, incarnation, images, .. } = contents;
        let journal = fs::read(dir.join(JOURNAL)).unwrap_or_default();
        let lines = journal.split(|byte| *byte == b'\n');
        let appended = lines.filter_map(|line| serde_json::from_slice::<Record>(line).ok());
        // A saved record is newer than its line in the journal.
        let images = appended.chain(images).map(|record| (record.digest.clone(), record)).collect();
        Ok(Self { path, salt, incarnation, images })
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Record> {
        self.images.values()
    }

    /// Each snapshot, with the time of its last use.
    pub(super) fn snapshots_mut(&mut self) -> impl Iterator<Item = (&mut Snapshot, &mut u64)> {
        let records = self.images.values_mut();
        records.filter_map(|record| Some((record.snapshot.as_mut()?, &mut record.last_used_s)))
    }

    pub(super) fn get(&self, digest: &Digest) -> Option<&Record> {
        self.images.get(digest)
    }

    /// Finds the image that `name` refers to.
    pub(super) fn find(&self, name: &Reference) -> Option<&Record> {
        let full = name.to_string();
        let by_name = || self.all().find(|record| record.names.contains(&full));
        let by_digest = name.digest().and_then(|digest| {
            // An index and its image have different digests, and both name the image. A tag beside
            // a digest is ignored.
            let plain = name.at(digest.clone()).to_string();
            self.all().find(|record| record.names.contains(&plain))
        });
        by_digest.or_else(by_name)
    }

    /// Records an image, taking its names away from any other image.
    pub(super) fn put(&mut self, mut record: Record) {
        for other in self.images.values_mut() {
            other.names.retain(|name| !record.names.contains(name));
        }
        if let Some(old) = self.images.get_mut(&record.digest) {
            record.names.append(&mut old.names);
            record.access.merge(&old.access);
            record.source = record.source.max(old.source);
            if record.layers == old.layers && record.config == old.config {
                record.verified.append(&mut old.verified);
            }
        }
        self.images.insert(record.digest.clone(), record);
    }

    pub(super) fn remove(&mut self, digest: &Digest) -> Option<Record> {
        self.images.remove(digest)
    }

    /// Removes a name from the image that has it.
    pub(super) fn remove_name(&mut self, name: &str) {
        for record in self.images.values_mut() {
            record.names.remove(name);
        }
    }

    pub(super) fn touch(&mut self, digest: &Digest, now_s: u64) {
        if let Some(record) = self.images.get_mut(digest) {
            record.last_used_s = now_s;
        }
    }

    pub(super) fn retain(&mut self, predicate: impl Fn(&Record) -> bool) {
        self.images.retain(|_, record| predicate(record));
    }

    /// A salted hash that identifies a login without storing it.
    pub(super) fn fingerprint(&self, login: &Login) -> String {
        let Login { username, password } = login;
        // User names contain no NUL bytes, so the encoding is unambiguous.
        digest::compute(format!("{}\0{username}\0{password}", self.salt).as_bytes())
            .hex()
            .to_owned()
    }

    /// A digest that cannot be computed outside of this store.
    pub(super) fn salted_digest(&self, text: &str) -> Digest {
        digest::compute(format!("{}\n{text}", self.salt).as_bytes())
    }

    /// All layers that some image needs.
    pub(super) fn layers(&self) -> BTreeSet<Digest> {
        self.all().flat_map(|record| record.layers.iter().cloned()).collect()
    }

    /// Replaces the file. Blocks for one sync.
    pub(super) fn save(&self) -> Result<(), Error> {
        let contents = Contents {
            format: FORMAT,
            salt: self.salt.clone(),
            incarnation: self.incarnation,
            images: self.images.values().cloned().collect(),
        };
        let bytes = serde_json::to_vec(&contents)
            .map_err(|error| Error::malformed("the image index", error))?;
        write_atomic(&self.path, &bytes, PRIVATE).map_err(Error::io("write", &self.path))?;
        // A leftover journal can only bring back snapshots, which the next review removes again.
        let _ = fs::remove_file(self.path.with_file_name(JOURNAL));
        Ok(())
    }

    /// Adds a record without names. It survives a power cut only once the journal is synced.
    pub(super) fn append(&mut self, record: Record) -> Result<(), Error> {
        // The leading line break separates it from a partly written predecessor.
        let mut line = vec![b'\n'];
        serde_json::to_writer(&mut line, &record)
            .map_err(|error| Error::malformed("the image index", error))?;
        self.images.insert(record.digest.clone(), record);
        // The names of its layers depend on the salt.
        if !self.path.exists() {
            return self.save();
        }
        let path = self.path.with_file_name(JOURNAL);
        let journal = fs::File::options().append(true).create(true).open(&path);
        journal.and_then(|mut file| file.write_all(&line)).map_err(Error::io("write", &path))
    }
}

fn new_salt() -> String {
    format!("{:032x}", rand::random::<u128>())
}
