//! Commits the heads of the members' audit log hash chains. The leader fetches each head and stores
//! it in the registry, so that a truncated or rewritten file no longer matches. If a server loses
//! records, its last committed head is preserved under a separate name.

use std::time::Duration;

use boss_base::journal;
use boss_proto::{
    ids::{ServerId, Uid},
    key::Key,
    kind::Kind,
    object::Resource,
    raft::v1::{Create, Update, operation::Action},
    v1::{AuditHead, AuditHeadSpec, AuditState, Object, ObjectMeta, Preconditions, ServerStatus},
};
use boss_raft_state::View;
use pbjson_types::Timestamp;
use tokio_util::sync::CancellationToken;

use super::{Members, store::own_caller};

/// The interval between polls of the members.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A head is committed immediately after this many new records.
const COMMIT_AFTER_RECORDS: u64 = 1_000;
/// With fewer new records, a head is committed after this many seconds.
const COMMIT_AFTER_SECONDS: u64 = 30;
/// The maximum number of heads preserved for one server as evidence of lost records. More would
/// tell the operator nothing new.
const LOST_HEADS_MAX: usize = 16;

impl Members {
    /// Adds the state of this server's audit log to its status.
    pub(crate) fn describe_audit(&self, status: &mut ServerStatus) {
        status.audit = self.0.audit.state();
    }

    /// Commits audit heads periodically whenever this server is the leader.
    pub async fn run_audit_head_loop(self, token: CancellationToken) {
        let poll = async {
            loop {
                tokio::time::sleep(POLL_INTERVAL).await;
                if self.leading_term().is_ok() {
                    self.commit_audit_heads().await;
                }
            }
        };
        token.run_until_cancelled(poll).await;
    }

    async fn commit_audit_heads(&self) {
        let statuses = self.describe_all().await;
        let members = statuses.len() as u64;
        for (member, response) in statuses {
            let Some(state) = response.ok().and_then(|status| status.audit) else { continue };
            if !state.problem.is_empty() {
                tracing::warn!(server = %member.id, problem = %state.problem, "a server cannot write its audit log");
            }
            self.commit_audit_head(member.id, &state, members).await;
        }
    }

    async fn commit_audit_head(&self, server: ServerId, state: &AuditState, members: u64) {
        let view = self.0.raft.view();
        let now_s = self.0.clock.unix_seconds();
        let name = format!("server-{server}");
        let committed = head_of(&view, &name).unwrap_or_default();
        if has_lost_records(&committed, state)
            && !self.store_lost_head(&view, server, &committed).await
        {
            return;
        }
        if is_due(&committed, state, members, now_s) {
            let time =
                Some(Timestamp { seconds: i64::try_from(now_s).unwrap_or(i64::MAX), nanos: 0 });
            let AuditState { chain, sequence, hash, .. } = state.clone();
            self.put_audit_head(
                &view,
                name,
                AuditHeadSpec { server_id: server.0, chain, sequence, hash, time },
            )
            .await;
        }
    }

    /// Preserves the committed head of a log that has lost records, under a separate name. Returns
    /// `false` if that fails, in which case the caller must not overwrite the committed head.
    async fn store_lost_head(&self, view: &View, server: ServerId, lost: &AuditHeadSpec) -> bool {
        // Hash the chain's name, which may contain characters that an object name cannot.
        let name = format!("server-{server}-{:.16}", journal::hash(lost.chain.as_bytes()));
        let is_stored = head_of(view, &name).is_some_and(|stored| stored.sequence >= lost.sequence);
        let heads = view.list(Kind::AuditHead, None).filter_map(|record| spec_of(&record.object));
        let count = heads.filter(|head| head.server_id == server.0).count();
        if is_stored || count > LOST_HEADS_MAX {
            return true;
        }
        let AuditHeadSpec { chain, sequence, .. } = lost;
        tracing::warn!(%server, chain, sequence, "committed records are missing from a server's audit log");
        self.put_audit_head(view, name, lost.clone()).await
    }

    /// Writes an audit head. Returns `false` on failure; the next poll tries again.
    async fn put_audit_head(&self, view: &View, name: String, spec: AuditHeadSpec) -> bool {
        let record = view.get(&Key::cluster(Kind::AuditHead, &*name));
        let stored = record.and_then(|record| AuditHead::from_object(&record.object));
        let mut head = stored.cloned().unwrap_or_else(|| AuditHead {
            metadata: Some(ObjectMeta {
                name,
                uid: Uid::random().to_string(),
                ..ObjectMeta::default()
            }),
            ..AuditHead::default()
        });
        let server = spec.server_id;
        head.spec = Some(spec);
        let object = Some(head.into_object());
        let (action, preconditions) = match record {
            None => (Action::Create(Create { object }), None),
            Some(record) => {
                let resource_version = Some(record.revision.0);
                (
                    Action::Update(Update { object }),
                    Some(Preconditions { resource_version, uid: None }),
                )
            }
        };
        let Ok(term) = self.leading_term() else { return false };
        let written = self.propose(term, &own_caller("audit"), action, preconditions).await;
        written.unwrap_or_else(|error| {
            tracing::debug!(%error, server, "failed to commit an audit head; will retry");
            false
        })
    }
}

fn spec_of(object: &Object) -> Option<&AuditHeadSpec> {
    AuditHead::from_object(object)?.spec.as_ref()
}

fn head_of(view: &View, name: &str) -> Option<AuditHeadSpec> {
    spec_of(&view.get(&Key::cluster(Kind::AuditHead, name))?.object).cloned()
}

/// Whether the server has lost committed records: it has a different chain, fewer records, or a
/// different last record.
fn has_lost_records(committed: &AuditHeadSpec, state: &AuditState) -> bool {
    let is_rewritten = committed.sequence == state.sequence && committed.hash != state.hash;
    committed.sequence > 0
        && (committed.chain != state.chain || committed.sequence > state.sequence || is_rewritten)
}

/// Whether there are enough new records to commit a head. Committing a head adds a record to every
/// audit log, so those records alone do not count.
fn is_due(committed: &AuditHeadSpec, state: &AuditState, members: u64, now_s: u64) -> bool {
    // After a truncation, commit at once. Otherwise no record would be covered until the log
    // reached its old length.
    if committed.chain != state.chain || committed.sequence > state.sequence {
        return state.sequence > 0;
    }
    let new_records = state.sequence.saturating_sub(committed.sequence);
    let committed_s =
        committed.time.as_ref().map_or(0, |time| u64::try_from(time.seconds).unwrap_or(0));
    new_records >= COMMIT_AFTER_RECORDS
        || (new_records > members && now_s.saturating_sub(committed_s) >= COMMIT_AFTER_SECONDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_is_due_after_many_records_or_some_time_but_not_for_the_writes_of_heads() {
        let before = AuditHeadSpec {
            chain: "a".into(),
            sequence: 10,
            time: Some(Timestamp { seconds: 100, nanos: 0 }),
            ..AuditHeadSpec::default()
        };
        let state = |chain: &str, sequence| AuditState {
            chain: chain.into(),
            sequence,
            ..AuditState::default()
        };
        for (state, now_s, due) in [
            (state("a", 13), 1_000, false),
            (state("a", 14), 1_000, true),
            (state("a", 14), 110, false),
            (state("a", 1_010), 101, true),
            (state("a", 9), 101, true),
            (state("b", 1), 101, true),
            (state("b", 0), 101, false),
        ] {
            assert_eq!(is_due(&before, &state, 3, now_s), due, "{state:?} at {now_s}");
        }
    }

    #[test]
    fn records_are_lost_when_the_chain_differs_is_shorter_or_ends_differently() {
        let before = AuditHeadSpec {
            chain: "a".into(),
            sequence: 10,
            hash: "h".into(),
            ..AuditHeadSpec::default()
        };
        for (chain, sequence, hash, is_lost) in [
            ("a", 10, "h", false),
            ("a", 11, "i", false),
            ("a", 10, "i", true),
            ("a", 9, "h", true),
            ("b", 11, "h", true),
        ] {
            let state = AuditState {
                chain: chain.into(),
                sequence,
                hash: hash.into(),
                ..AuditState::default()
            };
            assert_eq!(has_lost_records(&before, &state), is_lost, "{state:?}");
            assert!(
                !has_lost_records(&AuditHeadSpec::default(), &state),
                "no head was committed before"
            );
        }
    }
}
