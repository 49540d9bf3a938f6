//! Operations on the directories of a provider's sandboxes that need no monitor.

use std::io;

use boss_proto::ids::Uid;
use boss_sandbox::{SandboxId, checkpoint::Checkpoint};
use futures_util::future::BoxFuture;

use super::{Monitored, hibernation, image_ref, owner, retained_files, status_unknown};
use crate::{Description, Error, Record, SandboxStore};

impl SandboxStore for Monitored {
    fn description(&self) -> &Description {
        &self.description
    }

    fn inspect(&self, id: &SandboxId) -> Result<Record, Error> {
        let dir = self.owned_dir(id)?;
        let plan = self.read_plan(id)?;
        let image = plan.as_ref().and_then(|plan| {
            let from_root = || image_ref(&plan.spec, plan.root.as_ref()?.image.clone());
            plan.image.clone().or_else(from_root)
        });
        let exit = self.read_exit(id)?;
        let writable_layer = self.provider.writable_layer(&dir).filter(|layer| layer.exists());
        let is_hibernated =
            exit.is_some() && writable_layer.is_some() && Checkpoint::of_pod(&dir).is_usable();
        let (spec, root) = plan.map(|plan| (plan.spec, plan.root)).unzip();
        Ok(Record {
            spec,
            image,
            layers: root.flatten().map(|root| root.layers).unwrap_or_default(),
            exit,
            is_kept: retained_files::is_marked(&dir) || is_hibernated,
            is_suspended: self.is_marked_suspended(id),
            writable_layer,
        })
    }

    fn list(&self, pod: Option<&Uid>) -> Result<Vec<SandboxId>, Error> {
        let sandboxes = owner::list(&self.settings.root, pod).map_err(status_unknown)?;
        Ok(sandboxes
            .into_iter()
            .filter(|sandbox| sandbox.provider == self.provider.name())
            .map(|sandbox| sandbox.id)
            .collect())
    }

    fn keep<'a>(&'a self, id: &'a SandboxId) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let dir = self.owned_dir(id)?;
            let has_exited = self.read_exit(id)?.is_some();
            // Of a pod's sandboxes, only those that were saved have the marker.
            let may_be_saved = has_exited && self.is_marked_suspended(id);
            let external = self.provider.external_files(&dir);
            // Syncing the file system may take a long time.
            let marked = boss_base::tasks::spawn_blocking(move || {
                let mark = || retained_files::mark(&dir, external.as_deref(), has_exited);
                if may_be_saved { hibernation::sync_checkpoint(&dir, mark) } else { mark() }
            })
            .await;
            marked.map_err(io::Error::other).and_then(|result| result).map_err(status_unknown)
        })
    }

    fn disk_usage(&self, id: &SandboxId) -> Option<u64> {
        let plan = self.read_plan(id).ok().flatten()?;
        let has_ended = self.read_exit(id).is_ok_and(|exit| exit.is_some());
        if has_ended { None } else { self.provider.disk_usage(&plan, &self.dir(id)) }
    }
}
