//! Deletes revocations whose credentials have expired.

use std::{sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{kind::Kind, object::Resource, v1::Revocation};
use boss_raft_state::{Record, View};
use boss_server_admission::REVOCATION_MARGIN;
use boss_server_controller::{Controller, Error, Leader, NextRun, Write, was_written};

/// The interval between sweeps. Keeping a revocation longer does no harm.
const INTERVAL: Duration = Duration::from_secs(60);

/// Deletes revocations that are no longer needed.
pub(crate) struct Revocations {
    leader: Leader,
    clock: Arc<dyn Clock>,
}

impl Revocations {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(leader: Leader, clock: Arc<dyn Clock>) -> Self {
        Self { leader, clock }
    }
}

impl Controller for Revocations {
    const NAME: &'static str = "revocations";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let expired = expired(&self.leader.view(), self.clock.unix_seconds());
        let writes = expired.iter().map(|record| Write::delete(record)).collect();
        for (outcome, record) in self.leader.write(writes).await?.iter().zip(&expired) {
            was_written(outcome, &record.key)?;
        }
        Ok(NextRun::Within(INTERVAL))
    }

    /// Never resolves: revocations expire only with time.
    async fn changed(&mut self) {
        std::future::pending().await
    }
}

fn expired(view: &View, now: u64) -> Vec<Arc<Record>> {
    let now = i64::try_from(now.saturating_sub(REVOCATION_MARGIN.as_secs())).unwrap_or(i64::MAX);
    let is_expired = |record: &&Arc<Record>| {
        let spec =
            Revocation::from_object(&record.object).and_then(|revocation| revocation.spec.as_ref());
        spec.and_then(|spec| spec.expires_at).is_some_and(|end| end.seconds <= now)
    };
    view.list(Kind::Revocation, None).filter(is_expired).cloned().collect()
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{ObjectMeta, RevocationSpec};
    use boss_raft_state::credentials::Target;
    use boss_server_fixtures::registry_with;
    use pbjson_types::Timestamp;

    use super::*;

    const NOW: u64 = 1_800_000_000;

    fn revocation(id: &str, expires_at: Option<u64>) -> Revocation {
        let expires_at =
            expires_at.map(|at| Timestamp { seconds: i64::try_from(at).unwrap(), nanos: 0 });
        let metadata =
            Some(ObjectMeta { name: Target::Token(id).revocation_name(), ..ObjectMeta::default() });
        let spec =
            RevocationSpec { token_id: id.to_owned(), expires_at, ..RevocationSpec::default() };
        Revocation { metadata, spec: Some(spec), ..Revocation::default() }
    }

    #[test]
    fn a_revocation_is_deleted_only_after_its_credential_has_expired_on_every_clock() {
        let margin = REVOCATION_MARGIN.as_secs();
        let view = registry_with([
            revocation("over", Some(NOW - margin)),
            revocation("just-over", Some(NOW - margin + 1)),
            revocation("later", Some(NOW + 1)),
            revocation("for-ever", None),
        ]);
        let names: Vec<_> =
            expired(&view, NOW).iter().map(|record| record.key.name.clone()).collect();
        assert_eq!(names, [Target::Token("over").revocation_name()]);
    }
}
