//! Passes a command from the call of a VM's previous host to that of its new host.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::sync::oneshot;

use super::{child::Child, history::KEPT_BYTES};
use crate::protocol::{Failure, FailureKind};

/// How long a command waits for the new host. An older host never asks for it.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How many finished execs are kept. The agent cannot tell whether a caller has received the exit.
const FINISHED_MAX: usize = 64;

type Claim = oneshot::Sender<Child>;

/// The commands that a new host can claim, by ID.
#[derive(Default)]
pub(super) struct Handovers {
    running: Mutex<BTreeMap<String, oneshot::Sender<Claim>>>,
    finished: Mutex<VecDeque<(String, Child)>>,
}

/// The registration of one command, held by the call that is attached to it.
pub(super) struct Handover(oneshot::Receiver<Claim>);

impl Handovers {
    pub(super) fn register(&self, id: String) -> Handover {
        let (sender, claims) = oneshot::channel();
        let mut commands = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        commands.retain(|_, sender| !sender.is_closed());
        commands.insert(id, sender);
        Handover(claims)
    }

    /// Keeps a finished exec, until later ones take its place.
    pub(super) fn keep_finished(&self, id: String, child: Child) {
        let mut finished = self.finished.lock().unwrap_or_else(PoisonError::into_inner);
        finished.push_back((id, child));
        let kept_bytes = |(_, child): &(_, Child)| child.history.kept_bytes();
        while finished.len() > FINISHED_MAX
            || finished.iter().map(kept_bytes).sum::<usize>() > 2 * KEPT_BYTES
        {
            finished.pop_front();
        }
    }

    fn take_finished(&self, id: &str) -> Option<Child> {
        let mut finished = self.finished.lock().unwrap_or_else(PoisonError::into_inner);
        let index = finished.iter().position(|(other, _)| other == id)?;
        finished.remove(index).map(|(_, child)| child)
    }

    /// Waits until the previous host's call has let go of the command.
    pub(super) async fn take(&self, id: &str) -> Result<Child, Failure> {
        let unknown = || {
            Failure::new(
                FailureKind::Lost,
                "the command was not running when the snapshot was taken",
            )
        };
        let (claim, child) = oneshot::channel();
        let holder = self.running.lock().unwrap_or_else(PoisonError::into_inner).remove(id);
        // If the command has finished, this drops the claim.
        let _ = holder.map(|holder| holder.send(claim).is_ok());
        child.await.ok().or_else(|| self.take_finished(id)).ok_or_else(unknown)
    }
}

impl Handover {
    /// Offers the command to the new host. Returns it if the host does not claim it in time.
    pub(super) async fn offer(self, child: Child) -> Option<Child> {
        match tokio::time::timeout(TIMEOUT, self.0).await {
            Ok(Ok(claim)) => claim.send(child).err(),
            Ok(Err(_)) | Err(_) => Some(child),
        }
    }
}
