//! Creates the credential proxy's CA key for each namespace that has pods with credentials, and
//! deletes it with the namespace.

use std::{collections::BTreeSet, time::Duration};

use boss_proto::{
    credentials::{self, CA_KEY, CA_NAMESPACE, CA_SECRET_PREFIX},
    ids::Uid,
    key::Key,
    kind::Kind,
    selector::Selector,
    v1::{ObjectMeta, Secret},
};
use boss_raft_state::{Event, EventKind, Record, View};
use boss_server_access::sealing::Sealer;
use boss_server_controller::{Changes, Controller, Error, Leader, NextRun, Write, was_written};
use boss_server_objects::scan::scan;

/// Each round scans the pending pods, so a burst of pods must not cause a round for each.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// How soon a failed write, or credentials that were added to an unbound pod, are noticed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// Maintains the Secrets with the keys.
pub(crate) struct CredentialCa {
    leader: Leader,
    changes: Changes,
    sealer: Sealer,
}

impl CredentialCa {
    /// Creates the controller for one term.
    pub(crate) fn new(leader: Leader, sealer: Sealer) -> Self {
        let changes = leader.changes(&[Kind::Pod, Kind::Namespace]);
        Self { leader, changes, sealer }
    }

    fn plan(&self, view: &View) -> (Vec<Key>, Vec<Write>) {
        let pending =
            Selector::parse(Kind::Pod, "", "status.phase=Pending").expect("the selector is valid");
        let waiting =
            view.candidates(Kind::Pod, None, &pending, None).filter(|pod| has_credentials(pod));
        let needed: BTreeSet<Key> =
            waiting.map(|pod| credentials::ca_secret(&pod.key.namespace)).collect();
        let mut writes = Vec::new();
        for key in needed.into_iter().filter(|key| view.get(key).is_none()) {
            match self.create(view, &key) {
                Ok(write) => writes.push((key, write)),
                Err(error) => tracing::warn!(%error, "cannot create {key}"),
            }
        }
        for secret in view.list(Kind::Secret, Some(CA_NAMESPACE)) {
            let namespace = secret.key.name.strip_prefix(CA_SECRET_PREFIX);
            if namespace
                .is_some_and(|name| view.get(&Key::cluster(Kind::Namespace, name)).is_none())
            {
                writes.push((secret.key.clone(), Write::delete(secret)));
            }
        }
        writes.into_iter().unzip()
    }

    fn create(&self, view: &View, key: &Key) -> Result<Write, Box<dyn std::error::Error>> {
        let metadata = ObjectMeta {
            name: key.name.clone(),
            namespace: key.namespace.clone(),
            uid: Uid::random().to_string(),
            ..ObjectMeta::default()
        };
        let private_key = boss_base::pki::generate_key()?.serialize_pem();
        let mut secret = Secret {
            metadata: Some(metadata),
            r#type: "Opaque".to_owned(),
            data: [(CA_KEY.to_owned(), private_key.into())].into(),
            ..Secret::default()
        };
        self.sealer.seal(view, &mut secret)?;
        Ok(Write::create(secret))
    }
}

impl Controller for CredentialCa {
    const NAME: &'static str = "credential-ca";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        let (keys, writes) = scan(&view, || self.plan(&view));
        for (outcome, key) in self.leader.write(writes).await?.iter().zip(&keys) {
            was_written(outcome, key)?;
        }
        Ok(NextRun::Within(RESYNC_INTERVAL))
    }

    async fn changed(&mut self) {
        self.changes.next_matching(is_relevant).await;
        tokio::time::sleep(BATCH_DELAY).await;
    }
}

fn is_relevant(event: &Event) -> bool {
    if event.record.key.kind == Kind::Namespace {
        return event.kind == EventKind::Deleted;
    }
    event.kind == EventKind::Added && has_credentials(&event.record)
}

fn has_credentials(record: &Record) -> bool {
    record.inspect_pod(|pod| Some(!credentials::of(pod.spec.as_ref()?).is_empty())) == Some(true)
}
