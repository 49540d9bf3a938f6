//! Publishes the CA bundle as the ConfigMap `kube-root-ca.crt` in the namespaces that Kubernetes clients use. In other
//! namespaces it would only take from the quota and appear in the lists of existing scripts.

use std::{collections::BTreeSet, time::Duration};

use boss_base::tls;
use boss_proto::{
    ids::Uid,
    key::Key,
    kind::Kind,
    object::Resource,
    references::{self, DEFAULT_SERVICE_ACCOUNT},
    selector::Selector,
    v1::{ConfigMap, ObjectMeta, ResourceQuota},
};
use boss_raft_state::{ApplyVersion, Event, EventKind, Record, View};
use boss_server_admission::KUBERNETES_NAMESPACES;
use boss_server_controller::{Changes, Controller, Error, Leader, NextRun, Write, was_written};
use boss_server_objects::scan::scan;

const NAME: &str = "kube-root-ca.crt";
const CA_KEY: &str = "ca.crt";
/// Each round scans all namespaces, so a burst of changes must not cause a round for each.
const BATCH_DELAY: Duration = Duration::from_millis(50);
/// How soon a new CA, a raised quota or a raised apply version is noticed.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// Maintains the ConfigMaps.
pub(crate) struct RootCa {
    leader: Leader,
    changes: Changes,
    tls: tls::Identity,
}

impl RootCa {
    /// Creates the controller for one term.
    pub(crate) fn new(leader: Leader, tls: tls::Identity) -> Self {
        let changes =
            leader.changes(&[Kind::Namespace, Kind::ServiceAccount, Kind::ConfigMap, Kind::Pod]);
        Self { leader, changes, tls }
    }
}

impl Controller for RootCa {
    const NAME: &'static str = "root-ca";

    async fn reconcile(&mut self) -> Result<NextRun, Error> {
        let view = self.leader.view();
        if view.apply_version() >= ApplyVersion::WITH_EXTENSIONS {
            let (keys, writes) = scan(&view, || plan(&view, &self.tls.ca_pem()));
            for (outcome, key) in self.leader.write(writes).await?.iter().zip(&keys) {
                // One namespace's quota must not delay the others.
                if let Err(error) = was_written(outcome, key) {
                    tracing::debug!(%error, "failed to publish the CA bundle");
                }
            }
        }
        Ok(NextRun::Within(RESYNC_INTERVAL))
    }

    async fn changed(&mut self) {
        self.changes.next_matching(is_relevant).await;
        tokio::time::sleep(BATCH_DELAY).await;
    }
}

fn is_relevant(event: &Event) -> bool {
    let Key { kind, name, .. } = &event.record.key;
    if *kind == Kind::Pod {
        return event.kind == EventKind::Added && mounts_bundle(&event.record);
    }
    name == NAME
        || name == DEFAULT_SERVICE_ACCOUNT
        || KUBERNETES_NAMESPACES.contains(&name.as_str())
}

fn mounts_bundle(record: &Record) -> bool {
    record.inspect_pod(|pod| Some(references::names(pod.spec.as_ref()?, Kind::ConfigMap, NAME)))
        == Some(true)
}

fn plan(view: &View, bundle: &str) -> (Vec<Key>, Vec<Write>) {
    let pending =
        Selector::parse(Kind::Pod, "", "status.phase=Pending").expect("the selector is valid");
    let lacks_bundle =
        |namespace: &str| view.get(&Key::new(Kind::ConfigMap, namespace, NAME)).is_none();
    let waiting = view
        .candidates(Kind::Pod, None, &pending, None)
        .filter(|pod| lacks_bundle(&pod.key.namespace) && mounts_bundle(pod));
    let needed: BTreeSet<&str> =
        waiting.map(|pod| &*pod.key.namespace).chain(KUBERNETES_NAMESPACES).collect();
    let namespaces =
        view.list(Kind::Namespace, None).filter(|namespace| !namespace.is_terminating());
    namespaces
        .filter_map(|namespace| {
            let namespace = &*namespace.key.name;
            let key = Key::new(Kind::ConfigMap, namespace, NAME);
            let account = Key::new(Kind::ServiceAccount, namespace, DEFAULT_SERVICE_ACCOUNT);
            let write = match view.get(&key) {
                Some(stored) => update(stored, bundle)?,
                None if needed.contains(namespace)
                    || (view.get(&account).is_some() && !limits_config_maps(view, namespace)) =>
                {
                    create(namespace, bundle)
                }
                None => return None,
            };
            Some((key, write))
        })
        .unzip()
}

fn limits_config_maps(view: &View, namespace: &str) -> bool {
    let quotas = view.list(Kind::ResourceQuota, Some(namespace));
    let mut specs =
        quotas.filter_map(|record| ResourceQuota::from_object(&record.object)?.spec.as_ref());
    specs.any(|spec| spec.hard.contains_key("count/configmaps"))
}

fn create(namespace: &str, bundle: &str) -> Write {
    let metadata = ObjectMeta {
        name: NAME.to_owned(),
        namespace: namespace.to_owned(),
        uid: Uid::random().to_string(),
        ..ObjectMeta::default()
    };
    let data = [(CA_KEY.to_owned(), bundle.to_owned())].into();
    Write::create(ConfigMap { metadata: Some(metadata), data, ..ConfigMap::default() })
}

fn update(stored: &Record, bundle: &str) -> Option<Write> {
    let is_outdated =
        |map: &&ConfigMap| !map.immutable && map.data.get(CA_KEY).is_none_or(|text| text != bundle);
    let mut map = ConfigMap::from_object(&stored.object).filter(is_outdated)?.clone();
    map.binary_data.remove(CA_KEY);
    map.data.insert(CA_KEY.to_owned(), bundle.to_owned());
    Some(Write::update(stored, map))
}
