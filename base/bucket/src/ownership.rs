//! Records which registry the bucket's data belongs to. This is no lock: it only keeps a registry
//! that is older than the bucket from deleting what it does not know.

use std::collections::BTreeSet;

use crate::{Bucket, Error};

/// A registry that uses the bucket.
#[derive(Debug, Clone, Copy)]
pub struct Owner<'a> {
    /// Tells a restored registry from one that was initialized anew.
    pub registry_id: &'a str,
    /// Random, or 0 before the first restore.
    pub incarnation: u64,
    /// Its current revision. A restore raises that above those of all earlier incarnations.
    pub revision: u64,
}

impl Owner<'_> {
    /// Returns the path of the object with which a later incarnation has adopted the bucket.
    fn successor(
        self,
        incarnations: &BTreeSet<String>,
        restores: &BTreeSet<String>,
    ) -> Option<String> {
        let own = format!("{:016x}", self.incarnation);
        if self.incarnation == 0 {
            // Release 0.4.0 does not record its restores.
            let restored = incarnations.last().filter(|last| **last != own);
            return restored.map(|name| format!("incarnations/{name}"));
        }
        let own_revision = format!("{:016x}", self.revision);
        let last = restores.iter().rfind(|name| !name.ends_with(&own))?;
        (*last > own_revision).then(|| format!("restores/{last}"))
    }
}

impl Bucket {
    /// Returns whether this incarnation has adopted the bucket's data. Fails if the data belongs
    /// to a later incarnation, or to another registry with the same cluster id.
    pub async fn is_adopted(&self, owner: Owner<'_>) -> Result<bool, Error> {
        let incarnations = self.list("incarnations").await?;
        let Some(last) = incarnations.last() else { return Ok(false) };
        if self.get_lines(&format!("incarnations/{last}")).await? != [owner.registry_id] {
            return Err(Error::Other(
                "the bucket belongs to another registry with this cluster id: restore one of its \
                 backups, or configure another bucket"
                    .to_owned(),
            ));
        }
        if let Some(path) = owner.successor(&incarnations, &self.list("restores").await?) {
            return Err(Error::Other(format!(
                "a restored cluster has taken over the bucket: shut down this cluster, or shut \
                 down the other and delete the object {}",
                self.locate(&path)
            )));
        }
        Ok(incarnations.contains(&format!("{:016x}", owner.incarnation)))
    }

    /// Adopts the bucket's data for an incarnation. Snapshots that are not among `known` become
    /// orphans. Returns the path of their list, if there are any.
    pub async fn adopt(
        &self,
        owner: Owner<'_>,
        known: &BTreeSet<String>,
    ) -> Result<Option<String>, Error> {
        let Owner { registry_id, incarnation, revision } = owner;
        let mut orphans = Vec::new();
        for namespace in self.namespaces().await? {
            let stored = self.namespace(&namespace).snapshots().await?;
            orphans.extend(stored.into_iter().filter(|uid| !known.contains(uid)));
        }
        let path = format!("orphans/{incarnation:016x}");
        if !orphans.is_empty() {
            self.put(&path, orphans.join("\n").into()).await?;
        }
        if incarnation != 0 {
            self.put(&format!("restores/{revision:016x}-{incarnation:016x}"), bytes::Bytes::new())
                .await?;
        }
        self.put(&format!("incarnations/{incarnation:016x}"), registry_id.to_owned().into())
            .await?;
        Ok((!orphans.is_empty()).then(|| self.locate(&path).to_string()))
    }

    /// Returns the uids of the snapshots whose data stays whether or not the registry has them:
    /// those in backups, and orphans.
    pub async fn retained_snapshots(&self) -> Result<BTreeSet<String>, Error> {
        let mut uids = BTreeSet::new();
        for name in self.backups().await? {
            uids.extend(self.describe_backup(&name).await?.snapshots);
        }
        for name in self.list("orphans").await? {
            uids.extend(self.get_lines(&format!("orphans/{name}")).await?);
        }
        Ok(uids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_restore_owns_the_bucket_whatever_its_incarnation() {
        // Incarnation 9 was restored at revision 100, and incarnation 5 at revision 200.
        let incarnations = [0, 9, 5].map(|number| format!("{number:016x}")).into();
        let restores =
            [(100, 9), (200, 5)].map(|(at, number)| format!("{at:016x}-{number:016x}")).into();
        let is_replaced = |incarnation, revision| {
            Owner { registry_id: "", incarnation, revision }
                .successor(&incarnations, &restores)
                .is_some()
        };
        assert!(is_replaced(0, 10) && is_replaced(9, 110));
        assert!(!is_replaced(5, 199) && !is_replaced(5, 210) && !is_replaced(1, 300));
    }
}
