//! Manages the keys that sign tokens. A key is published shortly before it is used, so that every
//! server knows it before the first token exists, and is kept until its last token has expired.
//! Keys are rotated monthly, or when an annotation requests it.

use std::{sync::Arc, time::Duration};

use boss_base::{clock::Clock, jwt};
use boss_proto::{
    ids::Uid,
    kind::Kind,
    limits::TOKEN_LIFETIME_MAX,
    object::Resource,
    v1::{ObjectMeta, SigningKey, SigningKeySpec},
};
use boss_raft_state::{Record, View};
use boss_server_access::sealing::{Sealer, active_key};
use boss_server_controller::{Changes, Controller, Error, Leader, NextRun, Write, was_written};
use boss_server_objects::timestamp_at;
use pbjson_types::Timestamp;

/// The annotation on the newest key that requests a rotation.
const ROTATE_ANNOTATION: &str = "boss.dev/rotate";
/// The delay between publishing a key and using it, far above the lag of a server that is in
/// contact with its leader.
const ACTIVATION_DELAY: Duration = Duration::from_secs(5);
/// The age at which a key is rotated. It limits how long a key that leaked unnoticed can sign
/// tokens.
const ROTATE_AFTER: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The tolerated clock skew.
const CLOCK_SKEW_MARGIN: Duration = Duration::from_secs(60);
/// The polling interval. Keys become due for rotation or removal without any registry change.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The polling interval while there is no sealing key for the private keys.
const SEALING_INTERVAL: Duration = Duration::from_secs(1);

/// Manages the signing keys.
pub(crate) struct SigningKeys {
    leader: Leader,
    clock: Arc<dyn Clock>,
    sealer: Sealer,
    changes: Changes,
}

impl SigningKeys {
    /// Creates the controller for one term.
    #[must_use]
    pub(crate) fn new(leader: Leader, clock: Arc<dyn Clock>, sealer: Sealer) -> Self {
        let changes = leader.changes(&[Kind::SigningKey, Kind::SealingKey]);
        Self { leader, clock, sealer, changes }
    }

    fn generate_key(&self, sealing_key: &str, active_from: u64) -> Result<SigningKey, String> {
        let key = jwt::SigningKey::generate().map_err(|error| error.to_string())?;
        let uid = Uid::random().to_string();
        let metadata =
            Some(ObjectMeta { name: key.kid().to_owned(), uid, ..ObjectMeta::default() });
        let sealed = self
            .sealer
            .seal_bytes(
                sealing_key,
                Kind::SigningKey,
                metadata.as_ref(),
                key.private_pem().as_bytes(),
            )
            .map_err(|error| error.to_string())?;
        let spec = SigningKeySpec {
            public_key: key.public_key().to_vec().into(),
            sealed_private_key: Some(sealed),
            active_from: Some(timestamp_at(active_from)),
            ..SigningKeySpec::default()
        };
        Ok(SigningKey { metadata, spec: Some(spec), ..SigningKey::default() })
    }
}

impl Controller for SigningKeys {
    const NAME: &'static str = "signing-keys";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let now = self.clock.unix_seconds();
        let Some(sealing_key) = active_key(&view) else {
            return Ok(NextRun::Within(SEALING_INTERVAL));
        };
        let Plan { needs_successor: successor, retire, remove, due_in } = plan(&view, now);
        let mut writes = Vec::new();
        let active_from = now + ACTIVATION_DELAY.as_secs();
        if successor {
            match self.generate_key(&sealing_key, active_from) {
                Ok(key) => writes.push(Write::create(key)),
                Err(reason) => {
                    return Err(Error::Refused { subject: "a signing key".to_owned(), reason });
                }
            }
        }
        writes.extend(
            retire.iter().filter_map(|record| {
                Some(Write::update(record, retired_key(record, active_from)?))
            }),
        );
        writes.extend(remove.iter().map(|record| Write::delete(record)));
        for outcome in self.leader.write(writes).await? {
            was_written(&outcome, &boss_proto::key::Key::cluster(Kind::SigningKey, "any"))?;
        }
        Ok(NextRun::Within(due_in.map_or(POLL_INTERVAL, |due| due.min(POLL_INTERVAL))))
    }

    async fn changed(&mut self) {
        self.changes.next().await;
    }
}

#[derive(Debug, Default, PartialEq)]
struct Plan {
    /// Whether a new key must be created.
    needs_successor: bool,
    /// The keys that a successor replaces.
    retire: Vec<Arc<Record>>,
    /// The keys whose tokens have all expired.
    remove: Vec<Arc<Record>>,
    /// The time until a requested rotation is possible, if the newest key is not yet in use.
    due_in: Option<Duration>,
}

fn plan(view: &View, now: u64) -> Plan {
    let mut plan = Plan::default();
    let mut newest: Option<(u64, &Arc<Record>)> = None;
    for record in view.list(Kind::SigningKey, None) {
        let spec = SigningKey::from_object(&record.object).and_then(|key| key.spec.as_ref());
        let Some(spec) = spec else { continue };
        match seconds(spec.removed_from) {
            Some(end) if end <= now => plan.remove.push(record.clone()),
            Some(_) => {}
            None => {
                let active_from = seconds(spec.active_from).unwrap_or_default();
                // Two unretired keys: a previous leader created the successor but did not retire
                // the older one.
                match newest {
                    Some((other, _)) if other >= active_from => plan.retire.push(record.clone()),
                    _ => plan.retire.extend(
                        newest.replace((active_from, record)).map(|(_, older)| older.clone()),
                    ),
                }
            }
        }
    }
    match newest {
        None => plan.needs_successor = true,
        Some((active_from, record)) => {
            let is_requested = record.metadata().annotations.contains_key(ROTATE_ANNOTATION);
            // A key that is not yet in use is rotated only after it becomes active.
            if is_requested && active_from > now {
                plan.due_in = Some(Duration::from_secs(active_from - now));
            } else if is_requested || active_from + ROTATE_AFTER.as_secs() <= now {
                plan.needs_successor = true;
                plan.retire.push(record.clone());
            }
        }
    }
    plan
}

fn retired_key(record: &Record, retired_from: u64) -> Option<SigningKey> {
    let mut key = SigningKey::from_object(&record.object)?.clone();
    key.metadata.as_mut()?.annotations.remove(ROTATE_ANNOTATION);
    let spec = key.spec.as_mut()?;
    spec.retired_from = Some(timestamp_at(retired_from));
    spec.removed_from = Some(timestamp_at(
        retired_from + TOKEN_LIFETIME_MAX.as_secs() + CLOCK_SKEW_MARGIN.as_secs(),
    ));
    Some(key)
}

fn seconds(time: Option<Timestamp>) -> Option<u64> {
    time.map(|time| u64::try_from(time.seconds).unwrap_or(0))
}

#[cfg(test)]
mod tests;
