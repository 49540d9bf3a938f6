//! Starts sandboxes ahead for a caller who keeps creating equal ones. See
//! docs/decisions/0176-pools-and-warm-sandboxes.md.

mod demand;

use std::{
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use boss_base::tasks::OnExit;
use boss_client::{Client, Sandbox, WriteOptions};
use boss_proto::{
    annotations,
    intent::{PodPhase, SandboxClass},
    lifetime::{self, ExpiryAction},
    object::Resource,
    snapshots, v1,
    warm::{EXPIRY_SECONDS, LABEL as WARM_LABEL, QUOTA_QUEUED, QUOTA_USAGE},
};
use futures_util::FutureExt;
use prost::Message;
use ring::digest::{Context, SHA256};
use tokio::time::timeout;

use self::demand::{Demand, Key};
use super::{RestRequest, create::random_id};
use crate::compat::{
    Api,
    pods::{self, PodGuard},
};

/// The annotation with the time of the claim, in Unix milliseconds.
const CLAIMED_AT: &str = "e2b.boss.dev/claimed-at";
/// The annotations that a pod gets with the claim. None of them affects its start.
const CLAIM_ANNOTATIONS: [&str; 4] = [
    annotations::E2B_SANDBOX,
    annotations::USAGE_HISTORY,
    annotations::PROXY_HOST,
    annotations::PUBLIC_PORTS,
];
/// Keeps the start of the next pod from competing with the caller's first command.
const START_DELAY: Duration = Duration::from_millis(100);
/// A pod that takes longer probably waits for capacity, which others need more.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for the node to answer.
const CHECK_TIMEOUT: Duration = Duration::from_millis(500);

/// The warm sandboxes that this process has started.
#[derive(Default)]
pub(super) struct WarmSandboxes(Mutex<Demand>);

fn lock(api: &Api) -> MutexGuard<'_, Demand> {
    api.0.e2b.warm.0.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns a running pod that differs from `requested` only in its name, if there is one.
pub(super) async fn claim(call: &RestRequest, requested: &v1::Pod) -> Option<PodGuard> {
    if !requested.spec.as_ref().is_some_and(can_start_ahead) {
        return None;
    }
    let RestRequest { api, caller, .. } = call;
    let template = template_of(requested);
    let key = key_of(&caller.uid, &template);
    let now = api.clock().monotonic();
    let (name, should_start) = lock(api).request(&key, now);
    if should_start {
        let starting = start(api.clone(), caller.client.clone(), template);
        let api = api.clone();
        let key = key.clone();
        call.api.tasks().spawn("start warm sandbox", OnExit::Log, async move {
            match starting.boxed().await {
                Some(name) => lock(&api).add(&key, name, now),
                None => lock(&api).back_off(&key, api.clock().monotonic()),
            }
        });
    }
    let sandbox = Sandbox::named(&caller.client, &caller.namespace, &name?);
    let unclaimed = PodGuard::new(sandbox, api.tasks());
    let Some(pod) = update(call, &unclaimed.sandbox, requested).boxed().await else {
        lock(api).back_off(&key, api.clock().monotonic());
        return None;
    };
    unclaimed.keep();
    Some(PodGuard::new(Sandbox::of(&caller.client, pod), api.tasks()))
}

/// Returns when the pod was claimed, or 0 if it was not.
pub(super) fn claimed_at_ms(pod: &v1::Pod) -> u64 {
    let text = pod.metadata.as_ref().and_then(|metadata| metadata.annotations.get(CLAIMED_AT));
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Whether an unused pod is cheap and has no effect. A VM holds its memory, and a pod keeps
/// its volumes from being deleted.
fn can_start_ahead(spec: &v1::PodSpec) -> bool {
    spec.sandbox_class == SandboxClass::Container.as_str()
        && spec.volumes.is_empty()
        && spec
            .network
            .iter()
            .all(|network| network.credentials.is_empty() && network.proxy.is_none())
}

/// Built images are snapshots too. One with memory would resume its processes before the claim,
/// and one that is newer than the pod has replaced the pod's.
async fn has_usable_image(client: &Client, pod: &v1::Pod) -> bool {
    let (Some(metadata), Some(spec)) = (&pod.metadata, &pod.spec) else { return false };
    let Some(name) = snapshots::used_by(spec).next() else { return true };
    let created_ms =
        |metadata: &v1::ObjectMeta| metadata.creation_timestamp.as_ref().map(lifetime::unix_ms);
    let snapshot = client.api::<v1::PodSnapshot>(&*metadata.namespace).get(name).boxed().await;
    snapshot.is_ok_and(|snapshot| {
        snapshot.spec.is_some_and(|spec| !spec.memory)
            && snapshot.metadata.as_ref().and_then(created_ms) <= created_ms(metadata)
    })
}

/// Whether admission has added containers or variables. Those would run before the claim, or could
/// hold outdated values of a Secret.
fn has_injected_inputs(spec: &v1::PodSpec) -> bool {
    let is_plain = |main: &v1::Container| {
        main.env_from.is_empty() && main.env.iter().all(|variable| variable.value_from.is_none())
    };
    !spec.init_containers.is_empty() || !matches!(&spec.containers[..], [main] if is_plain(main))
}

/// Returns the pod without its identity, its placement, and all that a claim sets.
fn template_of(pod: &v1::Pod) -> v1::Pod {
    let v1::ObjectMeta { namespace, mut labels, mut annotations, finalizers, .. } =
        pod.metadata.clone().unwrap_or_default();
    labels.remove(WARM_LABEL);
    for key in CLAIM_ANNOTATIONS.into_iter().chain(annotations::SYSTEM) {
        annotations.remove(key);
    }
    let mut spec = pod.spec.clone().unwrap_or_default();
    spec.node_name.clear();
    set_claimable(&mut spec, v1::PodSpec::default());
    let metadata =
        v1::ObjectMeta { namespace, labels, annotations, finalizers, ..Default::default() };
    v1::Pod { metadata: Some(metadata), spec: Some(spec), ..Default::default() }
}

fn set_claimable(spec: &mut v1::PodSpec, from: v1::PodSpec) {
    spec.exec_env = from.exec_env;
    spec.expiry = from.expiry;
    spec.idle = from.idle;
}

fn key_of(caller_uid: &str, template: &v1::Pod) -> Key {
    let mut hash = Context::new(&SHA256);
    hash.update(&template.encode_length_delimited_to_vec());
    hash.update(caller_uid.as_bytes());
    hash.finish().as_ref().to_vec()
}

/// Returns the pod as the cluster would store it now.
async fn dry_run(client: &Client, pod: &v1::Pod) -> Option<v1::Pod> {
    let options = WriteOptions { dry_run: true, ..WriteOptions::default() };
    let admitted = client.create_with(pod.clone().into_object(), &options).boxed().await.ok()?;
    v1::Pod::try_from_object(admitted).ok()
}

/// Whether the namespace has no quota, or has opted in and has no queued pods. Older servers would
/// reject requested pods for the quota that a warm pod uses, and a claim would overtake the queue.
async fn do_quotas_allow(client: &Client, namespace: &str) -> bool {
    let allows = |quota: &v1::ResourceQuota| {
        quota.status.as_ref().is_some_and(|status| {
            status.used.contains_key(QUOTA_USAGE) && !status.used.contains_key(QUOTA_QUEUED)
        })
    };
    let quotas = client.api::<v1::ResourceQuota>(namespace).list().boxed().await;
    quotas.is_ok_and(|quotas| quotas.items.iter().all(allows))
}

/// Starts a pod, and returns its name. No request waits for it, so failures are not reported.
async fn start(api: Api, client: Client, mut pod: v1::Pod) -> Option<String> {
    tokio::time::sleep(START_DELAY).await;
    let metadata = pod.metadata.as_mut()?;
    if !do_quotas_allow(&client, &metadata.namespace).await {
        return None;
    }
    metadata.name = random_id(&api);
    metadata.labels.insert(WARM_LABEL.to_owned(), "true".to_owned());
    let action = ExpiryAction::Delete.to_string();
    pod.spec.as_mut()?.expiry =
        Some(v1::Expiry { after_seconds: EXPIRY_SECONDS, action, expires_at: None });
    let admitted = dry_run(&client, &pod).await?;
    if !boss_proto::warm::is_warm(&admitted) || !has_usable_image(&client, &admitted).await {
        return None;
    }
    let admitted = admitted.spec?;
    if !can_start_ahead(&admitted) || has_injected_inputs(&admitted) {
        return None;
    }
    let guard = pods::create(&api, &client, pod).boxed().await.ok()?;
    timeout(START_TIMEOUT, guard.wait_started().boxed()).await.ok()?.ok()?;
    Some(guard.keep().key().name.clone())
}

/// Gives a warm pod the settings of the request. On any failure the caller creates the requested
/// pod instead, which also reports what is wrong with it.
async fn update(call: &RestRequest, warm: &Sandbox, requested: &v1::Pod) -> Option<v1::Pod> {
    let client = &call.caller.client;
    // The cluster notices a lost node only after seconds, so ask the node itself.
    let checks = async {
        let quotas = do_quotas_allow(client, &call.caller.namespace);
        tokio::join!(
            dry_run(client, requested),
            warm.pod().boxed(),
            warm.commands().boxed(),
            quotas
        )
    };
    let (admitted, stored, commands, is_allowed) = timeout(CHECK_TIMEOUT, checks).await.ok()?;
    let admitted = admitted?;
    let mut pod = stored.ok()?;
    let is_usable = is_allowed
        && commands.ok()?.is_empty()
        && PodPhase::of(&pod) == PodPhase::Running
        && lifetime::suspension(&pod).is_none()
        && pod.metadata.as_ref()?.deletion_timestamp.is_none()
        && template_of(&pod) == template_of(&admitted)
        && has_usable_image(client, &pod).await;
    if !is_usable {
        return None;
    }
    set_claimable(pod.spec.as_mut()?, admitted.spec?);
    let mut added = admitted.metadata?.annotations;
    added.retain(|key, _| CLAIM_ANNOTATIONS.contains(&key.as_str()));
    added.insert(CLAIMED_AT.to_owned(), call.api.clock().unix_millis().to_string());
    let metadata = pod.metadata.as_mut()?;
    metadata.annotations.extend(added);
    metadata.labels.remove(WARM_LABEL);
    // This is conditional on the version that was checked.
    client.api::<v1::Pod>(&*call.caller.namespace).update(pod).boxed().await.ok()
}
