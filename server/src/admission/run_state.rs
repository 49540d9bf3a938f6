//! Checks changes to `spec.runState`, the expiry and the idle policy against the features of the
//! pod's provider. The scheduler checks features only once, and an agent that does not know a run
//! state would leave the pod running.

use boss_proto::{
    features::{self, Feature, Needed},
    key::Key,
    kind::Kind,
    v1::{Pod, Provider},
};
use boss_raft::state::{Record, annotations};

use super::{AdmissionContext, Report};

impl AdmissionContext<'_> {
    /// Rejects a new run state that the provider of a bound pod does not support.
    pub(super) fn check_run_state(&self, stored: &Record, pod: &Pod, report: &mut Report) {
        let Some(spec) = &pod.spec else { return };
        // An unhealthy provider may not have reported its features.
        let Some(provider) = self.provider_of(stored).filter(|provider| provider.healthy) else {
            return;
        };
        let before = stored.pod().and_then(|pod| pod.spec.as_ref());
        let before = before.map(features::features_of).unwrap_or_default();
        for Needed { feature, field } in features::features_of(spec) {
            let is_new =
                matches!(feature, Feature::Stop | Feature::Suspend | Feature::EphemeralContainers)
                    && before.iter().all(|needed| needed.feature != feature);
            if is_new && !provider.features.iter().any(|name| name == feature.as_str()) {
                let value = if field == "spec.runState" { spec.run_state.as_str() } else { "set" };
                let problem = format!(
                    "cannot be {value}: provider {} of the pod's node lacks the feature {feature}",
                    provider.name
                );
                report.add(field, problem, "upgrade the node's agent, or delete the pod");
            }
        }
    }

    pub(super) fn provider_of(&self, pod: &Record) -> Option<&Provider> {
        let name = pod.metadata().annotations.get(annotations::PROVIDER)?;
        let node = self.view.get(&Key::cluster(Kind::Node, pod.bound_to()?.as_str()))?.node()?;
        let providers = &node.status.as_ref()?.runtime_capabilities.as_ref()?.providers;
        providers.iter().find(|provider| provider.name == *name)
    }
}
