//! The snapshot data of one namespace: immutable objects, and for each snapshot the list of those
//! that it needs. Only garbage collection deletes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use bytes::Bytes;

use crate::{Bucket, Error};

const NAME_BYTES_MAX: usize = 200;

/// The objects of a namespace. Callers encrypt what they store. Cheap to clone.
#[derive(Clone)]
pub struct Repository {
    pub(crate) bucket: Bucket,
    pub(crate) objects: String,
    references: String,
}

impl Repository {
    pub(crate) fn new(bucket: Bucket, directory: &str) -> Self {
        Self {
            bucket,
            objects: format!("{directory}/objects"),
            references: format!("{directory}/references"),
        }
    }

    /// Writes an object. A later snapshot must not write the same name again.
    pub async fn put(&self, name: &str, data: Bytes) -> Result<(), Error> {
        self.bucket.put(&join(&self.objects, name)?, data).await
    }

    /// Reads a whole object.
    pub async fn get(&self, name: &str) -> Result<Bytes, Error> {
        self.bucket.get(&join(&self.objects, name)?, None).await
    }

    /// Reads a range of an object.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, Error> {
        self.bucket.get(&join(&self.objects, name)?, Some(range)).await
    }

    /// Returns the size of an object.
    pub async fn size(&self, name: &str) -> Result<u64, Error> {
        self.bucket.size(&join(&self.objects, name)?).await
    }

    /// Lists the names of all objects.
    pub async fn list(&self) -> Result<BTreeSet<String>, Error> {
        self.bucket.list(&self.objects).await
    }

    /// Returns the size of each object, by its name.
    pub async fn sizes(&self) -> Result<BTreeMap<String, u64>, Error> {
        self.bucket.sizes(&self.objects).await
    }

    /// Records every object that a snapshot needs, which protects them from garbage collection.
    pub async fn put_references(&self, snapshot_uid: &str, names: &[String]) -> Result<(), Error> {
        if !names.iter().all(|name| is_valid_name(name)) {
            return Err(Error::InvalidName);
        }
        self.bucket.put(&join(&self.references, snapshot_uid)?, names.join("\n").into()).await
    }

    /// Returns the objects that a snapshot needs, in the order in which they were recorded.
    pub async fn references(&self, snapshot_uid: &str) -> Result<Vec<String>, Error> {
        let path = join(&self.references, snapshot_uid)?;
        let names = self.bucket.get_lines(&path).await?;
        if !names.iter().all(|name| is_valid_name(name)) {
            return Err(self.bucket.corrupt(&path));
        }
        Ok(names)
    }

    /// Lists the uids of the snapshots that have recorded their objects.
    pub async fn snapshots(&self) -> Result<BTreeSet<String>, Error> {
        self.bucket.list(&self.references).await
    }

    /// Deletes the references of snapshots, and then objects.
    pub async fn delete(&self, snapshots: Vec<String>, objects: Vec<String>) -> Result<(), Error> {
        self.bucket.delete(&self.references, snapshots).await?;
        self.bucket.delete(&self.objects, objects).await
    }
}

pub(crate) fn join(directory: &str, name: &str) -> Result<String, Error> {
    if is_valid_name(name) { Ok(format!("{directory}/{name}")) } else { Err(Error::InvalidName) }
}

pub(crate) fn is_valid_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !matches!(name, "." | "..")
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}
