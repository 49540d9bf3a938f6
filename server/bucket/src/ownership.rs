//! Records which registry the bucket's data belongs to. This is no lock: it only keeps a registry
//! that is older than the bucket from deleting what it does not know.

use std::collections::BTreeSet;

use crate::{Bucket, Error};

impl Bucket {
    /// Returns whether this incarnation has adopted the bucket's data. Fails if the data belongs
    /// to a later incarnation, or to another registry with the same cluster id.
    pub async fn is_adopted(&self, incarnation: u64, registry_id: &str) -> Result<bool, Error> {
        let names = self.list("incarnations").await?;
        let Some(latest) = names.iter().filter_map(|name| u64::from_str_radix(name, 16).ok()).max()
        else {
            return Ok(false);
        };
        let path = format!("incarnations/{latest:016x}");
        if self.get_lines(&path).await? != [registry_id] {
            return Err(Error::Other(
                "the bucket belongs to another registry with this cluster id: restore one of its \
                 backups, or configure another bucket"
                    .to_owned(),
            ));
        }
        if latest > incarnation {
            return Err(Error::Other(format!(
                "a restored cluster has taken over the bucket: shut down this cluster, or shut \
                 down the other and delete the object {}",
                self.locate(&path)
            )));
        }
        Ok(latest == incarnation)
    }

    /// Adopts the bucket's data for an incarnation. Snapshots that are not among `known` become
    /// orphans. Returns the path of their list, if there are any.
    pub async fn adopt(
        &self,
        incarnation: u64,
        registry_id: &str,
        known: &BTreeSet<String>,
    ) -> Result<Option<String>, Error> {
        let mut orphans = Vec::new();
        for namespace in self.namespaces().await? {
            let stored = self.namespace(&namespace).snapshots().await?;
            orphans.extend(stored.into_iter().filter(|uid| !known.contains(uid)));
        }
        let path = format!("orphans/{incarnation:016x}");
        if !orphans.is_empty() {
            self.put(&path, orphans.join("\n").into()).await?;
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
