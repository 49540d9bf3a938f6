//! Manages the keys that seal Secrets. The first key becomes active once every voter has proven
//! that it holds it. An annotation triggers rotation to a newer key, after which existing data is
//! resealed in batches. The next leader can resume after any step. Secrets are unsealed only to
//! reseal them.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use boss_base::clock::Clock;
use boss_proto::{
    ids::Uid,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Object, ObjectMeta, Sealed, SealingKey, SealingKeySpec, SigningKey, object::Body},
};
use boss_raft::Handle;
use boss_raft_state::{Record, View};
use boss_server_access::sealing::{
    self, ACTIVE, RETIRED, RETIRING, Sealer, WAITING, keys_in_phase,
};
use boss_server_controller::{Changes, Controller, Error, Leader, NextRun, Write, was_written};
use boss_server_registry::writes::Peers;
use pbjson_types::Timestamp;

use crate::key_challenge::voters_without_key;

/// The annotation on the active key that requests a rotation.
const ROTATE_ANNOTATION: &str = "boss.dev/rotate";
/// The number of objects resealed in one step, small enough to leave room in the log of a busy
/// cluster.
const BATCH_SIZE: usize = 64;
/// The polling interval. No notification arrives when the key file changes or a server becomes
/// reachable again.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The interval of the sweep that finds objects sealed with the old key during a rotation.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Manages the sealing keys.
pub(crate) struct Sealing {
    leader: Leader,
    handle: Handle,
    clock: Arc<dyn Clock>,
    sealer: Sealer,
    peers: Peers,
    changes: Changes,
}

impl Sealing {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(
        leader: Leader,
        handle: Handle,
        clock: Arc<dyn Clock>,
        sealer: Sealer,
        peers: Peers,
    ) -> Self {
        let changes = leader.changes(&[Kind::SealingKey]);
        Self { leader, handle, clock, sealer, peers, changes }
    }

    /// Activates the newest key in this server's file, or records why it cannot be.
    async fn activate_first_key(&self, view: &View) -> Result<NextRun, Error> {
        let Some(newest) = self.sealer.key_ids().into_iter().next() else {
            tracing::debug!("no sealing key is configured here, so secrets cannot be stored");
            return Ok(NextRun::Within(POLL_INTERVAL));
        };
        let message = self.describe_missing_key(&newest).await;
        let write = self.upsert_key(view, &newest, |spec| {
            if message.is_empty() {
                ACTIVE.clone_into(&mut spec.phase);
                spec.active_from = self.now();
            } else {
                WAITING.clone_into(&mut spec.phase);
            }
            spec.message.clone_from(&message);
        });
        self.commit(write.into_iter().collect()).await?;
        Ok(NextRun::Within(POLL_INTERVAL))
    }

    /// Performs a requested rotation to the newest key, if every voter holds it.
    async fn rotate(&self, view: &View, active: &Arc<Record>) -> Result<NextRun, Error> {
        let newest = self.sealer.key_ids().into_iter().next().unwrap_or_default();
        let problem = if newest == active.key.name || newest.is_empty() {
            "the leader's sealing key file has no newer key: add one at the top of the file on every server".to_owned()
        } else {
            self.describe_missing_key(&newest).await
        };
        if !problem.is_empty() {
            let write =
                self.upsert_key(view, &active.key.name, |spec| spec.message.clone_from(&problem));
            self.commit(write.into_iter().collect()).await?;
            return Ok(NextRun::Within(POLL_INTERVAL));
        }
        let next = self.upsert_key(view, &newest, |spec| {
            *spec = SealingKeySpec {
                phase: ACTIVE.to_owned(),
                active_from: self.now(),
                ..SealingKeySpec::default()
            };
        });
        let last = self.upsert_key(view, &active.key.name, |spec| {
            RETIRING.clone_into(&mut spec.phase);
            spec.message.clear();
            spec.resealed = 0;
            spec.retiring_from = self.now();
            spec.remaining = count(sealed_with(view, &active.key.name).len());
        });
        tracing::info!(from = active.key.name, to = newest, "rotated the sealing key");
        self.commit(next.into_iter().chain(last).collect()).await?;
        Ok(NextRun::Within(Duration::ZERO))
    }

    /// Reseals one batch of the objects sealed with a key other than the active one.
    async fn reseal(&self, view: &View, active: &str) -> Result<NextRun, Error> {
        let stale = stale(view, active);
        let Batch { writes, resealed, problems } =
            Batch::reseal(&stale, |record| self.reseal_object(record, active));
        let has_resealed = !writes.is_empty();
        let (keys, writes): (Vec<_>, Vec<_>) = writes.into_iter().unzip();
        for (outcome, key) in self.leader.write(writes).await?.iter().zip(&keys) {
            was_written(outcome, key)?;
        }
        self.record_progress(&resealed, &problems).await?;
        Ok(match (has_resealed, stale.is_empty()) {
            (true, _) => NextRun::Within(Duration::ZERO),
            (false, true) => NextRun::Within(SWEEP_INTERVAL),
            (false, false) => NextRun::Within(POLL_INTERVAL),
        })
    }

    async fn record_progress(
        &self,
        resealed: &BTreeMap<String, u64>,
        problems: &BTreeMap<String, String>,
    ) -> Result<(), Error> {
        let view = self.leader.view();
        let writes = keys_in_phase(&view, RETIRING).filter_map(|(record, _)| {
            let id = &record.key.name;
            let remaining = count(sealed_with(&view, id).len());
            self.upsert_key(&view, id, |spec| {
                spec.resealed += resealed.get(id).copied().unwrap_or_default();
                spec.remaining = remaining;
                spec.message = problems.get(id).cloned().unwrap_or_default();
                if remaining == 0 {
                    RETIRED.clone_into(&mut spec.phase);
                    spec.retired_from = self.now();
                }
            })
        });
        self.commit(writes.collect()).await
    }

    fn reseal_object(&self, record: &Record, active: &str) -> Result<Object, sealing::Error> {
        let mut object = record.object.clone();
        match &mut object.body {
            Some(Body::Secret(secret)) => {
                **secret = self.sealer.open(secret)?;
                self.sealer.seal_with(active, secret)?;
            }
            Some(Body::SigningKey(key)) => {
                let SigningKey { metadata, spec, .. } = &mut **key;
                if let Some(spec) = spec
                    && let Some(sealed) = &spec.sealed_private_key
                {
                    let text =
                        self.sealer.open_bytes(sealed, Kind::SigningKey, metadata.as_ref())?;
                    let sealed = self.sealer.seal_bytes(
                        active,
                        Kind::SigningKey,
                        metadata.as_ref(),
                        &text,
                    )?;
                    spec.sealed_private_key = Some(sealed);
                }
            }
            _ => {}
        }
        Ok(object)
    }

    /// Describes the voters that have not proven that they hold a key; empty if all have.
    async fn describe_missing_key(&self, key_id: &str) -> String {
        let voters = self.handle.status().voters.iter().copied().collect();
        let missing =
            voters_without_key(&self.sealer, key_id, self.handle.server_id(), &voters, &self.peers)
                .await;
        let problems: Vec<_> =
            missing.iter().map(|(server, problem)| format!("server {server} {problem}")).collect();
        if problems.is_empty() {
            String::new()
        } else {
            format!("key {key_id}: {}", problems.join("; "))
        }
    }

    /// Returns the write that updates or creates a key; `None` if nothing changes. Removes the
    /// rotation annotation from a key that is not active.
    fn upsert_key(
        &self,
        view: &View,
        id: &str,
        change: impl FnOnce(&mut SealingKeySpec),
    ) -> Option<Write> {
        let stored = view.get(&sealing::key_of(id));
        let mut key = stored
            .and_then(|record| SealingKey::from_object(&record.object))
            .cloned()
            .unwrap_or_else(|| new_key(id));
        let before = key.clone();
        let spec = key.spec.get_or_insert_default();
        change(spec);
        if spec.phase != ACTIVE
            && let Some(metadata) = &mut key.metadata
        {
            metadata.annotations.remove(ROTATE_ANNOTATION);
        }
        match stored {
            None => Some(Write::create(key)),
            Some(_) if key == before => None,
            Some(record) => Some(Write::update(record, key)),
        }
    }

    async fn commit(&self, writes: Vec<Write>) -> Result<(), Error> {
        for outcome in self.leader.write(writes).await? {
            was_written(&outcome, &sealing::key_of("any"))?;
        }
        Ok(())
    }

    fn now(&self) -> Option<Timestamp> {
        let seconds = i64::try_from(self.clock.unix_seconds()).unwrap_or(i64::MAX);
        Some(Timestamp { seconds, nanos: 0 })
    }
}

/// The result of resealing one batch.
#[derive(Default)]
struct Batch {
    writes: Vec<(Key, Write)>,
    /// The number of resealed objects for each previous key.
    resealed: BTreeMap<String, u64>,
    problems: BTreeMap<String, String>,
}

impl Batch {
    /// An object that cannot be unsealed is reported, and does not hold up the objects after it.
    fn reseal(
        stale: &[(Arc<Record>, String)],
        reseal: impl Fn(&Record) -> Result<Object, sealing::Error>,
    ) -> Self {
        let mut batch = Self::default();
        for (record, key_id) in stale {
            if batch.writes.len() == BATCH_SIZE {
                break;
            }
            match reseal(record) {
                Ok(object) => {
                    batch.writes.push((record.key.clone(), Write::update(record, object)));
                    *batch.resealed.entry(key_id.clone()).or_default() += 1;
                }
                Err(error) => {
                    drop(batch.problems.insert(key_id.clone(), format!("{}: {error}", record.key)))
                }
            }
        }
        batch
    }
}

impl Controller for Sealing {
    const NAME: &'static str = "sealing";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let Some((active, _)) = keys_in_phase(&view, ACTIVE).next() else {
            return self.activate_first_key(&view).await;
        };
        if active.metadata().annotations.contains_key(ROTATE_ANNOTATION) {
            return self.rotate(&view, active).await;
        }
        self.reseal(&view, &active.key.name).await
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

fn new_key(id: &str) -> SealingKey {
    let metadata =
        ObjectMeta { name: id.to_owned(), uid: Uid::random().to_string(), ..ObjectMeta::default() };
    SealingKey {
        metadata: Some(metadata),
        spec: Some(SealingKeySpec::default()),
        ..SealingKey::default()
    }
}

fn count(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

/// Returns every sealed object, with the id of its key.
fn sealed(view: &View) -> impl Iterator<Item = (&Arc<Record>, String)> {
    let records = view.list(Kind::Secret, None).chain(view.list(Kind::SigningKey, None));
    records.filter_map(|record| {
        Some((
            record,
            record.visit(|object| sealed_data(object).map(|sealed| sealed.key_id.clone()))?,
        ))
    })
}

fn sealed_data(object: &Object) -> Option<&Sealed> {
    match &object.body {
        Some(Body::Secret(secret)) => secret.sealed.as_ref(),
        Some(Body::SigningKey(key)) => key.spec.as_ref()?.sealed_private_key.as_ref(),
        _ => None,
    }
}

fn sealed_with<'a>(view: &'a View, id: &str) -> Vec<&'a Arc<Record>> {
    sealed(view).filter(|(_, key_id)| key_id == id).map(|(record, _)| record).collect()
}

fn stale(view: &View, active: &str) -> Vec<(Arc<Record>, String)> {
    let stale = sealed(view).filter(|(_, key_id)| key_id != active);
    stale.map(|(record, key_id)| (record.clone(), key_id)).collect()
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::Secret;

    use super::*;

    #[test]
    fn unreadable_secrets_do_not_block_the_resealing_of_others() {
        let secret = |name: String| {
            let metadata =
                Some(ObjectMeta { name, namespace: "default".to_owned(), ..ObjectMeta::default() });
            let record =
                Record::new(Secret { metadata, ..Secret::default() }.into_object()).unwrap();
            (Arc::new(record), "old".to_owned())
        };
        let broken = (0..BATCH_SIZE).map(|number| secret(format!("broken-{number}")));
        let stale: Vec<_> = broken
            .chain((0..2 * BATCH_SIZE).map(|number| secret(format!("whole-{number}"))))
            .collect();
        let Batch { writes, resealed: done, problems } = Batch::reseal(&stale, |record| {
            let is_broken = record.key.name.starts_with("broken");
            if is_broken {
                Err(boss_server_access::sealing::Error::Unreadable)
            } else {
                Ok(record.object.clone())
            }
        });
        assert_eq!((writes.len(), done["old"]), (BATCH_SIZE, BATCH_SIZE as u64));
        assert!(problems["old"].contains("cannot be decoded"), "{problems:?}");
    }
}
