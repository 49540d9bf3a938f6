//! Checks changes to `spec.runState`, the expiry and the idle policy against the features of the
//! pod's provider. The scheduler checks features only once, and an agent that does not know a run
//! state would leave the pod running.

use boss_proto::{
    features::{self, Feature, Needed},
    hibernation,
    intent::{PodPhase, RunState},
    key::Key,
    kind::Kind,
    v1::{Pod, Provider},
};
use boss_raft_state::{Record, annotations};
use boss_server_objects::pods;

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

    /// Rejects the hibernation of a pod that has no processes, or whose memory cannot be saved.
    pub(super) fn check_hibernation(
        &self,
        stored: Option<&Record>,
        pod: &Pod,
        report: &mut Report,
    ) {
        let old = stored.and_then(Record::pod);
        if !hibernation::is_requested(pod) || old.is_some_and(hibernation::is_requested) {
            return;
        }
        // A pod that was woken from the bucket and found no node may stay there.
        let is_in_bucket =
            hibernation::is_in_bucket(pod) && old.and_then(hibernation::restored_from).is_some();
        let is_running = old.is_some_and(|old| {
            PodPhase::of(old) == PodPhase::Running
                && hibernation::run_state(old) != Some(RunState::Stopped)
        });
        let provider = stored.and_then(|stored| self.provider_of(stored));
        let feature = hibernation::required_feature(pod);
        let (problem, hint) = if is_in_bucket {
            return;
        } else if !is_running {
            ("the pod is not running".to_owned(), "hibernate it once it runs")
        } else if let Some(obstacle) = pod.spec.as_ref().and_then(hibernation::obstacle) {
            (obstacle.to_owned(), "suspend or stop it instead")
        } else if let Some(obstacle) =
            stored.and_then(|stored| pods::shared_network_obstacle(self.view, stored))
        {
            (obstacle, "stop that pod first")
        } else if !provider.is_some_and(|provider| feature.is_offered_by(provider)) {
            let name = provider.map_or("", |provider| &provider.name);
            (
                format!("provider {name} of the pod's node lacks the feature {feature}"),
                "run bossctl doctor on that node, or suspend the pod instead",
            )
        } else {
            return;
        };
        report.add("spec.runState", format!("cannot be Hibernated: {problem}"), hint);
    }

    pub(super) fn provider_of(&self, pod: &Record) -> Option<&Provider> {
        let name = pod.metadata().annotations.get(annotations::PROVIDER)?;
        let node = self.view.get(&Key::cluster(Kind::Node, pod.bound_to()?.as_str()))?.node()?;
        let providers = &node.status.as_ref()?.runtime_capabilities.as_ref()?.providers;
        providers.iter().find(|provider| provider.name == *name)
    }
}
