//! The scheduler matches a pod with the features of a provider once. `spec.runState` changes later, so it is matched here: an
//! agent that does not know a state would leave the pod running.

use boss_proto::{
    features::Feature,
    intent::RunState,
    key::Key,
    kind::Kind,
    object::Resource,
    v1::{Object, Pod, Provider},
};
use boss_raft::state::{Record, annotations};

use super::{Case, Report};

impl Case<'_> {
    /// Refuses a new run state that the provider of a bound pod does not have.
    pub(super) fn check_run_state(&self, stored: &Record, object: &Object, report: &mut Report) {
        let state_of = |pod: Option<&Pod>| RunState::of(pod?.spec.as_ref()?).ok();
        let state = state_of(Pod::from_object(object));
        let Some(state) = state.filter(|_| state != state_of(stored.pod())) else { return };
        let Some(feature) = Feature::of_run_state(state) else { return };
        // An unhealthy provider may not have reported its features.
        let Some(provider) = self.provider_of(stored).filter(|it| it.healthy) else { return };
        if !provider.features.iter().any(|name| name == feature.as_str()) {
            let problem = format!(
                "cannot be {state}: provider {} of the pod's node lacks the feature {feature}",
                provider.name
            );
            report.add("spec.runState", problem, "upgrade the node's agent, or delete the pod");
        }
    }

    fn provider_of(&self, pod: &Record) -> Option<&Provider> {
        let name = pod.metadata().annotations.get(annotations::PROVIDER)?;
        let node = self.view.get(&Key::cluster(Kind::Node, pod.bound_to()?.as_str()))?.node()?;
        let providers = &node.status.as_ref()?.runtime_capabilities.as_ref()?.providers;
        providers.iter().find(|provider| provider.name == *name)
    }
}
