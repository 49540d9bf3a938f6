//! Hibernates and restores the containers of a pod together: either all or none.

use std::{io, time::Duration};

use boss_proto::intent::Reason;
use boss_sandbox::{
    SandboxId, Values,
    checkpoint::{
        Checkpoint,
        pod::{Barrier, PodRestore, SavedPodContainer},
    },
    files::Running,
};
use futures_util::{Stream, StreamExt, future::join_all, stream::FuturesUnordered};

use super::{Monitored, create_failed, status_unknown};
use crate::{Error, FrozenContainer, Runtime, inodes};

const BARRIER_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The index of a sandbox in the request, and the result of its start.
type Started = (usize, Result<Running, Error>);

impl Monitored {
    /// Writes the pod's checkpoint and ends the sandboxes. After a failure they are as they were.
    pub(super) async fn hibernate_sandboxes(&self, ids: &[SandboxId]) -> Result<(), Error> {
        let running: Vec<_> = ids.iter().filter(|id| !self.is_marked_suspended(id)).collect();
        let saved = self.save_sandboxes(ids).await;
        if saved.is_err() {
            for resumed in join_all(running.into_iter().map(|id| self.resume_sandbox(id))).await {
                if let Err(error) = resumed {
                    tracing::warn!(%error, "cannot resume a container that was not saved");
                }
            }
            return saved;
        }
        // The monitors kill their containers. The halt that follows repeats a stop that fails.
        join_all(ids.iter().map(|id| self.request_stop(id, Duration::ZERO))).await;
        Ok(())
    }

    async fn save_sandboxes(&self, ids: &[SandboxId]) -> Result<(), Error> {
        let mut locks = Vec::new();
        for id in ids {
            locks.push(self.suspensions.lock(id).await);
        }
        let _space = self.reserve_checkpoint(ids).await?;
        let frozen = join_all(ids.iter().map(|id| self.freeze_for_save(id))).await;
        let frozen: Vec<FrozenContainer> = frozen.into_iter().collect::<Result<_, _>>()?;
        let mut reservations = Vec::new();
        for (id, container) in ids.iter().zip(&frozen) {
            let reservation = inodes::record(&container.dir, self.checkpoint_processes(id)).await;
            reservations.push(reservation.map_err(create_failed)?);
        }
        self.provider.hibernate_pod(frozen).await?;
        reservations.into_iter().for_each(inodes::Reservation::keep);
        Ok(())
    }

    async fn freeze_for_save(&self, id: &SandboxId) -> Result<FrozenContainer, Error> {
        let dir = self.owned_dir(id)?;
        let plan =
            self.read_plan(id)?.ok_or_else(|| status_unknown(io::ErrorKind::NotFound.into()))?;
        let failed = |cause: &str| {
            let message = format!("container {}: {cause}", plan.spec.container);
            Error::sandbox(Reason::CheckpointFailed, message)
        };
        if self.read_exit(id)?.is_some() {
            return Err(failed("it has exited"));
        }
        // With the marker, a new agent does not thaw the sandbox while it is being saved.
        self.mark_suspended(id)?;
        let freezer = self.freeze_in_place(id).await.map_err(|error| failed(&error.to_string()))?;
        Ok(FrozenContainer { dir, plan, freezer })
    }

    /// Restores the pod's checkpoint into its prepared sandboxes, and returns a result for each.
    pub(super) async fn restore_sandboxes(
        &self,
        sandboxes: &[(SandboxId, Values)],
    ) -> Vec<Result<Running, Error>> {
        let Some((first, _)) = sandboxes.first() else { return Vec::new() };
        let pod = Checkpoint::of_pod(&self.dir(first));
        let start = async |index: usize| {
            let (id, values) = &sandboxes[index];
            (index, self.start_new(id, values).await)
        };
        let mut starts = FuturesUnordered::new();
        let claim = async {
            let order = self.restore_order(&pod, sandboxes)?;
            let first_sandbox = self.dir(order.first().map_or(first, |(at, _)| &sandboxes[*at].0));
            let before = Barrier::before_restore(&first_sandbox).map_err(restore_failed)?;
            let after = Barrier::after_restore(&first_sandbox, &pod).map_err(restore_failed)?;
            // One at a time: a container may mount a file of a volume that an earlier one fills.
            for (index, container) in &order {
                let restore = PodRestore {
                    first_sandbox: first_sandbox.clone(),
                    container: container.clone(),
                };
                restore.write(&self.dir(&sandboxes[*index].0)).map_err(restore_failed)?;
                starts.push(start(*index));
                wait_at(&before, &container.name, &order, &mut starts).await?;
            }
            before.pass().map_err(restore_failed)?;
            for (_, container) in &order {
                wait_at(&after, &container.name, &order, &mut starts).await?;
            }
            // If only the sync has failed, the barrier is passed all the same.
            let claimed = pod.claim();
            if pod.is_usable() { claimed.map_err(restore_failed) } else { Ok(()) }
        };
        let claimed: Result<(), Error> = claim.await;
        let mut results: Vec<Started> = starts.collect().await;
        if let Err(error) = claimed {
            return vec![Err(error); sandboxes.len()];
        }
        let _ = boss_base::tasks::spawn_blocking(move || pod.discard()).await;
        results.sort_by_key(|(index, _)| *index);
        results.into_iter().map(|(_, result)| result).collect()
    }

    /// Returns the saved containers, each with the index of its sandbox.
    fn restore_order(
        &self,
        pod: &Checkpoint,
        sandboxes: &[(SandboxId, Values)],
    ) -> Result<Vec<(usize, SavedPodContainer)>, Error> {
        let name_of = |(id, _): &(SandboxId, Values)| {
            Ok(self.read_plan(id)?.map(|plan| plan.spec.container).unwrap_or_default())
        };
        let names: Vec<String> = sandboxes.iter().map(name_of).collect::<Result<_, Error>>()?;
        let mut order = Vec::new();
        for container in pod.read_pod().map_err(restore_failed)?.containers {
            let index = names.iter().position(|name| *name == container.name).ok_or_else(|| {
                restore_failed(format_args!("the pod has no container {}", container.name))
            })?;
            // A monitor that died at a barrier has not released its part, of which nothing has run.
            let part = pod.container(&container.name);
            if !part.is_usable() {
                part.complete().map_err(restore_failed)?;
            }
            order.push((index, container));
        }
        Ok(order)
    }
}

/// Drives the starts until a container has reached the barrier. A start that ends earlier has failed.
async fn wait_at(
    barrier: &Barrier,
    name: &str,
    order: &[(usize, SavedPodContainer)],
    starts: &mut (impl Stream<Item = Started> + Unpin),
) -> Result<(), Error> {
    while !barrier.is_reached_by(name) {
        let Ok(ended) = tokio::time::timeout(BARRIER_POLL_INTERVAL, starts.next()).await else {
            continue;
        };
        let Some((index, Err(error))) = ended else {
            return Err(restore_failed("the checkpoint was removed"));
        };
        let failed = order.iter().find(|(other, _)| *other == index);
        return Err(match (error, failed) {
            (Error::Sandbox { message, .. }, Some((_, container))) => Error::sandbox(
                Reason::RestoreFailed,
                format!("container {}: {message}", container.name),
            ),
            (error, _) => error,
        });
    }
    Ok(())
}

fn restore_failed(cause: impl std::fmt::Display) -> Error {
    Error::sandbox(Reason::RestoreFailed, format!("cannot restore the processes: {cause}"))
}
