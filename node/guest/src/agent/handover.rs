//! Passes a running command from the call of a VM's previous host to that of its fork's host.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use tokio::sync::oneshot;

use super::child::Child;
use crate::protocol::{Failure, FailureKind};

/// How long a command waits for the new host. An older host never asks for it.
const TIMEOUT: Duration = Duration::from_secs(60);

type Claim = oneshot::Sender<Child>;

/// The commands that a new host can claim, by ID.
#[derive(Default)]
pub(super) struct Handovers(Mutex<BTreeMap<String, oneshot::Sender<Claim>>>);

/// The registration of one command, held by the call that is attached to it.
pub(super) struct Handover(oneshot::Receiver<Claim>);

impl Handovers {
    pub(super) fn register(&self, id: String) -> Handover {
        let (sender, claims) = oneshot::channel();
        let mut commands = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        commands.retain(|_, sender| !sender.is_closed());
        commands.insert(id, sender);
        Handover(claims)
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
        let holder = self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(id);
        let _ = holder.ok_or_else(unknown)?.send(claim);
        child.await.map_err(|_| unknown())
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
