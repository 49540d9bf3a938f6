//! Admits a change of a bound pod's network only if its node will enforce it.

use boss_proto::{
    features::{self, Feature},
    v1::{Pod, PodSpec},
};
use boss_raft_state::{ApplyVersion, Record};

use super::{AdmissionContext, Report};

const FIELD: &str = "spec.network";

impl AdmissionContext<'_> {
    /// Rejects a new network mode, and new rules that the pod's provider would ignore.
    pub(super) fn check_network_change(&self, stored: &Record, pod: &Pod, report: &mut Report) {
        let before = stored.pod().and_then(|pod| pod.spec.as_ref());
        let (Some(before), Some(spec)) = (before, &pod.spec) else { return };
        if before.node_name.is_empty() || before.network == spec.network {
            return;
        }
        if mode(before) != mode(spec) {
            let problem = "cannot change once the pod is bound to a node";
            report.add("spec.network.mode", problem, "delete the pod and create it again");
        } else if mode(spec) != "nat" {
            let problem = format!("cannot change in mode {}", mode(spec));
            report.add(FIELD, problem, "create the pod with mode nat");
        } else if self.view.apply_version() < ApplyVersion::WITH_EXTENSIONS {
            report.add(FIELD, "cannot change before apply version 11", "upgrade all servers");
        } else if let Some(feature) = self.missing_network_feature(stored, spec) {
            let problem = format!("cannot change: the pod's provider lacks the feature {feature}");
            report.add(FIELD, problem, "upgrade the node's agent, or create the pod again");
        }
    }

    fn missing_network_feature(&self, stored: &Record, spec: &PodSpec) -> Option<Feature> {
        let provider = self.provider_of(stored);
        features::features_of(spec)
            .into_iter()
            .filter(|needed| needed.field.starts_with(FIELD))
            .map(|needed| needed.feature)
            .chain([Feature::NetworkUpdate])
            .find(|feature| !provider.is_some_and(|provider| feature.is_offered_by(provider)))
    }
}

fn mode(spec: &PodSpec) -> &str {
    spec.network.as_ref().map_or("", |network| &network.mode)
}
