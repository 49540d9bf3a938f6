//! Fills the gaps of the life cycle log from the other servers. A server has gaps after it has
//! joined, was upgraded, has installed a Raft snapshot, or could not write.

use std::time::Duration;

use boss_base::{backoff::Backoff, tasks::OnExit};
use boss_proto::{ids::ServerId, peer::v1::RevisionRange};
use boss_raft::Handle;
use boss_server_access::error::Error;

use super::{Batch, LifecycleLog};
use crate::writes::Peers;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY_INITIAL: Duration = Duration::from_millis(200);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// How long webhooks wait for events that only an unreachable server may have.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(600);

impl LifecycleLog {
    /// Starts the task that fills gaps.
    pub fn start_backfill(&self, raft: Handle, peers: Peers) {
        let backfill = Backfill { log: self.clone(), raft, peers };
        let token = self.0.tasks.token();
        self.0.tasks.spawn("lifecycle-backfill", OnExit::StopProcess, async move {
            token.run_until_cancelled(Box::pin(backfill.run())).await;
        });
    }

    /// Returns the newest events of a range for another server.
    pub async fn export(&self, range: RevisionRange) -> Result<Batch, Error> {
        if self.0.store.end() < range.through {
            return Err(Error::Unavailable("this server has not reached the revision".to_owned()));
        }
        self.read(move |store| store.export(range)).await
    }
}

struct Backfill {
    log: LifecycleLog,
    raft: Handle,
    peers: Peers,
}

impl Backfill {
    async fn run(self) {
        let state = &self.log.0;
        let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, RETRY_DELAY_MAX);
        // The end of the log when a server first failed to answer, and the time.
        let mut waiting = None;
        loop {
            let end = state.store.end();
            if self.fill_all().await {
                state.store.settle(end);
                waiting = None;
                backoff.reset();
                state.has_new_gap.notified().await;
                continue;
            }
            let now = state.clock.monotonic();
            let (end, since) = *waiting.get_or_insert((end, now));
            if now >= since + SETTLE_TIMEOUT {
                state.store.settle(end);
                waiting = None;
            }
            tokio::time::sleep(backoff.next_delay(&*state.clock)).await;
        }
    }

    /// Returns whether every server has answered for the gaps that remain.
    async fn fill_all(&self) -> bool {
        let members = self.raft.members();
        let mut has_all_answers = !members.is_empty();
        for member in members.iter().filter(|member| member.id != self.raft.server_id()) {
            if let Err(error) = self.fill_from(member.id).await {
                tracing::debug!(peer = %member.id, %error, "life cycle log backfill failed");
                has_all_answers = false;
            }
        }
        has_all_answers || self.gaps().is_empty()
    }

    fn gaps(&self) -> Vec<RevisionRange> {
        self.log.0.store.gaps_after(self.log.0.store.floor())
    }

    /// Fetches the newest events first, so that the size limit ends the transfer.
    async fn fill_from(
        &self,
        id: ServerId,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        for mut gap in self.gaps().into_iter().rev() {
            while gap.through > gap.after.max(self.log.0.store.floor()) {
                let mut client = self.peers.client(id)?;
                let call = tokio::time::timeout(CALL_TIMEOUT, client.read_lifecycle_log(gap));
                let batch = match call.await? {
                    // A server of an older release has no log.
                    Err(status) if status.code() == tonic::Code::Unimplemented => return Ok(()),
                    response => response?.into_inner(),
                };
                if batch.through <= batch.after {
                    break;
                }
                gap.through = batch.after;
                let oldest_ms = self.log.oldest_ms();
                self.log
                    .read(move |store| store.import(&batch).map(|()| store.prune(oldest_ms)))
                    .await?;
            }
        }
        Ok(())
    }
}
