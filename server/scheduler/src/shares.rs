//! Orders namespaces by weighted dominant resource fairness, and tracks their guaranteed shares.

use std::{array, collections::HashMap};

use boss_proto::queue::{GUARANTEED, Guarantee, WEIGHT, Weight};
use boss_raft_state::{
    Record,
    feasible::{ResourceAmounts, frees_cpu, is_halted},
};

/// The pods that a node without a limit counts for, so that pods without requests have a share too.
const NOMINAL_PODS: u32 = 4_096;
/// The share of a namespace that requests the whole cluster.
pub(super) const WHOLE_CLUSTER: u128 = 1 << 48;

/// Millicores, bytes of memory, GPUs and pods, as in a [`Guarantee`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Amounts([u64; 4]);

impl Amounts {
    fn new(amounts: ResourceAmounts, pods: u32) -> Self {
        Self([amounts.cpu_millis, amounts.memory, amounts.gpu, pods.into()])
    }

    /// Returns what the pod requests while it runs.
    pub(super) fn requested(pod: &Record) -> Self {
        let plain = pod.pod_summary().and_then(|pod| pod.resource_only_requests);
        let decoded = || pod.inspect_pod(|pod| pod.spec.as_ref().map(ResourceAmounts::requested));
        Self::new(plain.or_else(decoded).unwrap_or_default(), 1)
    }

    /// Returns what the pod holds on its node in its current run state.
    pub(super) fn held(pod: &Record) -> Self {
        let mut amounts = Self::requested(pod);
        if pod.is_pod_matching(|pod| pod.resource_only_requests.is_none()) {
            match pod.inspect_pod(|pod| Some((is_halted(pod), frees_cpu(pod)))) {
                Some((true, _)) => return Self::default(),
                Some((_, true)) => amounts.0[0] = 0,
                _ => {}
            }
        }
        amounts
    }

    fn allocatable(node: Option<&Record>) -> Self {
        let Some(status) = node.and_then(|record| record.node()?.status.as_ref()) else {
            return Self::default();
        };
        let providers = status.runtime_capabilities.iter().flat_map(|all| &all.providers);
        let pods = providers.map(|provider| provider.concurrency_max).max();
        let amounts = status.allocatable.as_ref().map(ResourceAmounts::from_list);
        Self::new(amounts.unwrap_or_default(), pods.filter(|max| *max > 0).unwrap_or(NOMINAL_PODS))
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self(array::from_fn(|index| self.0[index].saturating_add(other.0[index])))
    }

    pub(super) fn minus(self, other: Self) -> Self {
        Self(array::from_fn(|index| self.0[index].saturating_sub(other.0[index])))
    }

    pub(super) fn pods(self) -> u64 {
        self.0[3]
    }
}

/// Decides which namespace is served next: the lowest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FairShare {
    has_reached_guarantee: bool,
    weighted_share: u128,
}

/// The settings and the requests of one namespace.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Tenant {
    pub(super) weight: Weight,
    guarantee: Guarantee,
    pub(super) used: Amounts,
}

impl Tenant {
    /// Pairs each guaranteed amount with the same resource of `amounts`.
    fn guaranteed(&self, amounts: Amounts) -> impl Iterator<Item = (u64, u64)> + use<> {
        self.guarantee.0.into_iter().zip(amounts.0).filter(|(guaranteed, _)| *guaranteed > 0)
    }

    /// Whether the guarantee covers these amounts. It covers nothing that lacks all its resources.
    pub(super) fn is_guaranteed(&self, amounts: Amounts) -> bool {
        self.guaranteed(amounts).any(|(_, amount)| amount > 0)
            && self.guaranteed(amounts).all(|(guaranteed, amount)| amount <= guaranteed)
    }
}

/// The capacity of the cluster, and what each namespace requests of it.
#[derive(Debug, Default)]
pub(super) struct Shares {
    capacity: Amounts,
    tenants: HashMap<String, Tenant>,
}

impl Shares {
    pub(super) fn replace_node(&mut self, before: Option<&Record>, after: Option<&Record>) {
        self.capacity =
            self.capacity.minus(Amounts::allocatable(before)).plus(Amounts::allocatable(after));
    }

    pub(super) fn set_namespace(&mut self, name: &str, current: Option<&Record>) {
        let annotation = |key: &str| current?.metadata().annotations.get(key);
        let weight = annotation(WEIGHT).and_then(|text| text.parse().ok());
        let guarantee = annotation(GUARANTEED).and_then(|text| text.parse().ok());
        self.change(name, |tenant| {
            tenant.weight = weight.unwrap_or_default();
            tenant.guarantee = guarantee.unwrap_or_default();
        });
    }

    pub(super) fn add(&mut self, pod: &Record) {
        self.change(&pod.key.namespace, |tenant| {
            tenant.used = tenant.used.plus(Amounts::held(pod))
        });
    }

    pub(super) fn remove(&mut self, pod: &Record) {
        self.change(&pod.key.namespace, |tenant| {
            tenant.used = tenant.used.minus(Amounts::held(pod))
        });
    }

    fn change(&mut self, namespace: &str, change: impl FnOnce(&mut Tenant)) {
        let tenant = self.tenants.entry(namespace.to_owned()).or_default();
        change(tenant);
        if *tenant == Tenant::default() {
            self.tenants.remove(namespace);
        }
    }

    pub(super) fn tenant(&self, namespace: &str) -> Tenant {
        self.tenants.get(namespace).copied().unwrap_or_default()
    }

    /// Returns the largest fraction of any resource of the cluster that the tenant requests.
    pub(super) fn dominant_share(&self, tenant: &Tenant) -> u128 {
        let shares = tenant.used.0.into_iter().zip(self.capacity.0).filter_map(|(used, total)| {
            (u128::from(used) * WHOLE_CLUSTER).checked_div(total.into())
        });
        shares.max().unwrap_or(0)
    }

    pub(super) fn fair_share(&self, namespace: &str) -> FairShare {
        let tenant = self.tenant(namespace);
        FairShare {
            has_reached_guarantee: tenant.guarantee == Guarantee::default()
                || tenant.guaranteed(tenant.used).any(|(guaranteed, used)| used >= guaranteed),
            weighted_share: self.dominant_share(&tenant) / u128::from(tenant.weight.0),
        }
    }
}
