//! Evaluates inter-pod constraints for each node: the pod's own affinity, anti-affinity and
//! topology spread, and the anti-affinity of other pods.

use std::collections::HashMap;

use boss_proto::v1::{Node, PodAffinity, PodAffinityTerm, PodSpec, TopologySpreadConstraint};
use boss_raft_state::{
    Record,
    feasible::{Rejected, is_eligible, topology_domain},
};

use super::{Cluster, affinity_index::describe_selector};

/// The number of matching pods in each topology domain.
type DomainCounts = HashMap<String, u32>;

/// The inter-pod constraints of one pod, prepared for checking against nodes.
#[derive(Debug, Default)]
pub(super) struct InterPodConstraints {
    rules: Vec<Rule>,
    preferences: Vec<Preference>,
}

/// A required constraint on a node's topology domain.
#[derive(Debug)]
struct Rule {
    /// The topology key.
    key: String,
    pods: String,
    domains: DomainCounts,
    requirement: Requirement,
}

#[derive(Debug)]
enum Requirement {
    /// The domain must have a matching pod. The first pod of a self-selecting group may go
    /// anywhere.
    Affinity { is_first: bool },
    /// The domain must have no matching pod.
    AntiAffinity,
    /// The domain must have no pod whose anti-affinity matches this pod.
    ExistingAntiAffinity,
    /// Including the pod itself, the domain may have at most `skew` more matching pods than the
    /// emptiest one.
    Spread { own_count: u32, min_count: u32, skew: u32 },
}

/// A preferred constraint.
#[derive(Debug)]
struct Preference {
    key: String,
    domains: DomainCounts,
    weight: u32,
    is_affinity: bool,
}

impl InterPodConstraints {
    /// Collects the constraints of a pod that is being placed.
    pub(super) fn for_pod(cluster: &mut Cluster, pod: &Record, spec: &PodSpec) -> Self {
        let mut constraints = Self::default();
        if let Some(affinity) = &spec.affinity {
            constraints.add_affinity(cluster, pod, affinity.pod_affinity.as_ref());
            constraints.add_anti_affinity(cluster, pod, affinity.pod_anti_affinity.as_ref());
        }
        for constraint in &spec.topology_spread_constraints {
            constraints.add_spread(cluster, pod, spec, constraint);
        }
        if cluster.affinity.has_anti_affinity() {
            constraints.add_existing_anti_affinity(cluster, pod);
        }
        constraints
    }

    fn add_affinity(
        &mut self,
        cluster: &mut Cluster,
        pod: &Record,
        affinity: Option<&PodAffinity>,
    ) {
        let Some(affinity) = affinity else { return };
        let namespace = &pod.key.namespace;
        let mut rules = Vec::new();
        for term in &affinity.required {
            rules.push(Rule::new(
                term,
                cluster.count_by_domain(term, namespace, false),
                Requirement::AntiAffinity,
            ));
        }
        // Without this exception, the first of several pods that want to be together could never be
        // placed.
        let is_first = rules.iter().all(|rule| rule.domains.is_empty())
            && affinity.required.iter().all(|term| cluster.affinity.matches(term, namespace, pod));
        rules.iter_mut().for_each(|rule| rule.requirement = Requirement::Affinity { is_first });
        self.rules.extend(rules);
        self.add_preferences(cluster, pod, affinity, true);
    }

    fn add_anti_affinity(
        &mut self,
        cluster: &mut Cluster,
        pod: &Record,
        affinity: Option<&PodAffinity>,
    ) {
        let Some(affinity) = affinity else { return };
        for term in &affinity.required {
            let domains = cluster.count_by_domain(term, &pod.key.namespace, false);
            self.rules.push(Rule::new(term, domains, Requirement::AntiAffinity));
        }
        self.add_preferences(cluster, pod, affinity, false);
    }

    fn add_preferences(
        &mut self,
        cluster: &mut Cluster,
        pod: &Record,
        affinity: &PodAffinity,
        is_affinity: bool,
    ) {
        for preferred in &affinity.preferred {
            let Some(term) = &preferred.pod_affinity_term else { continue };
            let domains = cluster.count_by_domain(term, &pod.key.namespace, false);
            let key = term.topology_key.clone();
            self.preferences.push(Preference {
                key,
                domains,
                weight: preferred.weight,
                is_affinity,
            });
        }
    }

    fn add_spread(
        &mut self,
        cluster: &mut Cluster,
        pod: &Record,
        spec: &PodSpec,
        constraint: &TopologySpreadConstraint,
    ) {
        let term = PodAffinityTerm {
            label_selector: constraint.label_selector.clone(),
            topology_key: constraint.topology_key.clone(),
            ..PodAffinityTerm::default()
        };
        let domains = cluster.count_by_domain(&term, &pod.key.namespace, true);
        if constraint.when_unsatisfiable == "ScheduleAnyway" {
            let key = term.topology_key;
            self.preferences.push(Preference { key, domains, weight: 1, is_affinity: false });
            return;
        }
        let own_count = u32::from(cluster.affinity.matches(&term, &pod.key.namespace, pod));
        let min_count = min_domain_count(cluster, spec, constraint, &domains);
        let requirement = Requirement::Spread { own_count, min_count, skew: constraint.max_skew };
        self.rules.push(Rule::new(&term, domains, requirement));
    }

    /// Adds the anti-affinity terms of existing pods that match this pod.
    fn add_existing_anti_affinity(&mut self, cluster: &Cluster, pod: &Record) {
        for group in cluster.affinity.matching_anti_affinity(pod) {
            let mut domains = DomainCounts::new();
            for name in group.nodes.keys() {
                let node = cluster.candidate(name).map(|candidate| candidate.node);
                let domain = node.and_then(|node| topology_domain(node, &group.term.topology_key));
                domains.extend(domain.map(|domain| (domain.to_owned(), 1)));
            }
            self.rules.push(Rule::new(&group.term, domains, Requirement::ExistingAntiAffinity));
        }
    }

    /// Returns the constraints that the node violates.
    pub(super) fn check(&self, node: &Node) -> Vec<Rejected> {
        let mut reasons: Vec<_> = self.rules.iter().filter_map(|rule| rule.check(node)).collect();
        // Several terms may yield the same reason.
        reasons.sort();
        reasons.dedup();
        reasons
    }

    /// Returns the node's penalty from preferred constraints.
    pub(super) fn penalty(&self, node: &Node) -> u32 {
        self.preferences
            .iter()
            .map(|preference| preference.penalty(node))
            .fold(0, u32::saturating_add)
    }
}

/// Returns the number of matching pods in the emptiest eligible domain.
fn min_domain_count(
    cluster: &Cluster,
    spec: &PodSpec,
    constraint: &TopologySpreadConstraint,
    domains: &DomainCounts,
) -> u32 {
    let keys = || spec.topology_spread_constraints.iter().map(|other| &other.topology_key);
    let has_all = |node: &&Node| keys().all(|key| topology_domain(node, key).is_some());
    let nodes = cluster.nodes().filter(|node| is_eligible(spec, node)).filter(has_all);
    let mut eligible_domains: Vec<&str> =
        nodes.filter_map(|node| topology_domain(node, &constraint.topology_key)).collect();
    eligible_domains.sort_unstable();
    eligible_domains.dedup();
    let min_domains = constraint.min_domains.unwrap_or(1) as usize;
    if eligible_domains.len() < min_domains {
        return 0;
    }
    let counts =
        eligible_domains.into_iter().map(|domain| domains.get(domain).copied().unwrap_or_default());
    counts.min().unwrap_or_default()
}

impl Rule {
    fn new(term: &PodAffinityTerm, domains: DomainCounts, requirement: Requirement) -> Self {
        let pods = describe_selector(term.label_selector.as_ref());
        Self { key: term.topology_key.clone(), pods, domains, requirement }
    }

    fn check(&self, node: &Node) -> Option<Rejected> {
        let key = || self.key.clone();
        let pods = || self.pods.clone();
        let domain = topology_domain(node, &self.key);
        let count = domain.and_then(|domain| self.domains.get(domain)).copied().unwrap_or_default();
        match self.requirement {
            // A node without the topology label is in no domain, so anti-affinity cannot conflict
            // there.
            Requirement::AntiAffinity if count > 0 => {
                Some(Rejected::PodAntiAffinity { pods: pods(), key: key() })
            }
            Requirement::ExistingAntiAffinity if count > 0 => {
                Some(Rejected::ExistingPodAntiAffinity { pods: pods(), key: key() })
            }
            Requirement::AntiAffinity | Requirement::ExistingAntiAffinity => None,
            _ if domain.is_none() => Some(Rejected::MissingTopologyLabel { key: key() }),
            Requirement::Affinity { is_first } if count == 0 && !is_first => {
                Some(Rejected::PodAffinity { pods: pods(), key: key() })
            }
            Requirement::Spread { own_count, min_count, skew }
                if count + own_count > min_count.saturating_add(skew) =>
            {
                Some(Rejected::TopologySpread { pods: pods(), key: key(), count, min_count, skew })
            }
            Requirement::Affinity { .. } | Requirement::Spread { .. } => None,
        }
    }
}

impl Preference {
    fn penalty(&self, node: &Node) -> u32 {
        let domain = topology_domain(node, &self.key);
        let count = domain.and_then(|domain| self.domains.get(domain)).copied().unwrap_or_default();
        if !self.is_affinity {
            self.weight.saturating_mul(count)
        } else if count > 0 {
            0
        } else {
            self.weight
        }
    }
}

#[cfg(test)]
mod tests;
