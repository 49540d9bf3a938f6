//! Derives the queue from a view of the registry, so that any server can show it, and a waiting pod
//! needs no status updates.

use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

use boss_proto::{
    ids::NodeName,
    key::Key,
    kind::Kind,
    queue::GUARANTEED,
    v1::{ListQueueRequest, NamespaceQueue, QueueEntry},
};
use boss_raft_state::{
    Record, View,
    feasible::{Rejected, feasible},
    quota::QuotaForecast,
};

use super::{
    NoFit,
    order::{Operation, Rank, awaits_binding, awaits_resume, resume_move_id},
    pressures,
    queue::Signature,
    shares::{Shares, Tenant, WHOLE_CLUSTER},
};

const ENTRIES_DEFAULT: usize = 100;
const ENTRIES_MAX: usize = 5_000;

/// Returns the waiting pods of each namespace, in order.
fn waiting_pods(view: &View) -> BTreeMap<&str, Vec<&Arc<Record>>> {
    let mut queues: BTreeMap<&str, Vec<&Arc<Record>>> = BTreeMap::new();
    for pod in view.list(Kind::Pod, None).filter(|pod| awaits_binding(pod) || awaits_resume(pod)) {
        queues.entry(&pod.key.namespace).or_default().push(pod);
    }
    queues.values_mut().for_each(|pods| pods.sort_by_cached_key(|pod| Rank::of(pod)));
    queues
}

/// Returns the queued pods that their quotas would admit, and that another node could take.
pub fn lacking_nodes(view: &View) -> Vec<Arc<Record>> {
    let mut quotas = QuotaForecast::new(view);
    let mut lacking = Vec::new();
    for pods in waiting_pods(view).into_values() {
        for pod in pods.into_iter().filter(|pod| Operation::of(pod).is_some()) {
            if quotas.check(pod).is_err() {
                break;
            }
            quotas.admit(pod);
            if pod.bound_to().is_none() || resume_move_id(pod).is_some() {
                lacking.push(pod.clone());
            }
        }
    }
    lacking
}

/// The order of the queue at one revision.
pub struct QueueReport {
    /// Each namespace without its entries, and the ranks and keys of its waiting pods.
    namespaces: Vec<(NamespaceQueue, Vec<(Rank, Key)>)>,
    /// The reason and the message for each shape that has been listed.
    explanations: HashMap<Signature, (&'static str, String)>,
}

impl QueueReport {
    /// Orders the waiting pods of all namespaces.
    pub fn new(view: &View) -> Self {
        let mut shares = Shares::default();
        view.list(Kind::Node, None).for_each(|node| shares.replace_node(None, Some(node)));
        view.list(Kind::Pod, None)
            .filter(|pod| pod.is_pod_matching(|pod| pod.node.is_some() && !pod.phase.is_terminal()))
            .for_each(|pod| shares.add(pod));
        let mut waiting = waiting_pods(view);
        let mut namespaces = Vec::new();
        for record in view.list(Kind::Namespace, None) {
            let name = &*record.key.name;
            shares.set_namespace(name, Some(record));
            let tenant = shares.tenant(name);
            let pods = waiting.remove(name).unwrap_or_default();
            if pods.is_empty() && tenant == Tenant::default() {
                continue;
            }
            let queue = NamespaceQueue {
                namespace: name.to_owned(),
                weight: tenant.weight.0,
                guaranteed: record
                    .metadata()
                    .annotations
                    .get(GUARANTEED)
                    .cloned()
                    .unwrap_or_default(),
                running: saturating_u32(tenant.used.pods()),
                waiting: saturating_u32(pods.len()),
                share: shares.dominant_share(&tenant) as f64 / WHOLE_CLUSTER as f64,
                entries: Vec::new(),
            };
            namespaces
                .push((queue, pods.iter().map(|pod| (Rank::of(pod), pod.key.clone())).collect()));
        }
        namespaces.sort_by_cached_key(|(queue, _)| shares.fair_share(&queue.namespace));
        Self { namespaces, explanations: HashMap::new() }
    }

    /// Answers a request. `view` may be newer than the report.
    pub fn list(
        &mut self,
        view: &View,
        request: &ListQueueRequest,
        now_ms: u64,
    ) -> Vec<NamespaceQueue> {
        let mut entry = |index: usize, key: &Key| {
            let pod = view.get(key).filter(|pod| awaits_binding(pod) || awaits_resume(pod))?;
            // A copy is decoded, so that the stored record stays encoded.
            let pod = Record::clone(pod);
            let explanation = self.explanations.entry(Signature::for_pod(&pod));
            let (reason, message) = explanation.or_insert_with(|| explain(view, &pod)).clone();
            let rank = Rank::of(&pod);
            Some(QueueEntry {
                name: key.name.clone(),
                position: saturating_u32(index + 1),
                operation: format!("{:?}", rank.operation),
                waited_seconds: saturating_u32(now_ms.saturating_sub(rank.since_ms) / 1_000),
                reason: reason.to_owned(),
                message,
            })
        };
        let ListQueueRequest { namespace, name, limit } = request;
        let mut queues = self
            .namespaces
            .iter()
            .filter(|(queue, _)| namespace.is_empty() || queue.namespace == *namespace);
        if !name.is_empty() {
            // The caller may be unable to list the namespace's pods, so it gets no totals.
            let key = Key::new(Kind::Pod, &**namespace, &**name);
            let Some(own) = view.get(&key).map(|pod| Rank::of(pod)) else { return Vec::new() };
            let index =
                queues.next().map_or(0, |(_, pods)| pods.partition_point(|(rank, _)| *rank < own));
            let entries = Vec::from_iter(entry(index, &key));
            return vec![NamespaceQueue {
                namespace: namespace.clone(),
                entries,
                ..Default::default()
            }];
        }
        let limit = if *limit == 0 { ENTRIES_DEFAULT } else { *limit as usize };
        let mut remaining = ENTRIES_MAX;
        let queues = queues.map(|(queue, pods)| {
            let entries = pods.iter().enumerate().filter_map(|(index, (_, key))| entry(index, key));
            let entries: Vec<_> = entries.take(limit.min(remaining)).collect();
            remaining -= entries.len();
            NamespaceQueue { entries, ..queue.clone() }
        });
        queues.collect()
    }
}

fn explain(view: &View, pod: &Record) -> (&'static str, String) {
    if let Err(rejection) = QuotaForecast::new(view).check(pod) {
        return ("Quota", rejection.to_string());
    }
    let own = pod.bound_to();
    let nodes = view.list(Kind::Node, None);
    let nodes = nodes.filter(|node| own.as_ref().is_none_or(|own| own.as_str() == node.key.name));
    let rejected = nodes.map(|record| {
        let (name, node) = (NodeName::new(&*record.key.name), record.node()?);
        let mut used = view.used_on(&name);
        if own.is_some() {
            used.release(pod.pod()?, &pod.pod_summary()?.provider);
        }
        let mut reasons =
            feasible(pod.pod()?.spec.as_ref()?, node, &used).err().unwrap_or_default();
        reasons.extend(
            pressures(node.status.as_ref()).map(|pressure| Rejected::Pressure { pressure }),
        );
        (!reasons.is_empty()).then_some((name, reasons))
    });
    match rejected.collect() {
        Some(rejected) => ("Nodes", NoFit { rejected }.message()),
        None => {
            let message = "its requests fit: it waits for earlier pods, for the rest of its group or for free memory, unless bossctl why finds that no node fits";
            ("Turn", message.to_owned())
        }
    }
}

fn saturating_u32(number: impl TryInto<u32>) -> u32 {
    number.try_into().unwrap_or(u32::MAX)
}
