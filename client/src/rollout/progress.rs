//! Computes the progress of a rollout from the workload's status alone.

use boss_proto::v1::{self, DaemonSet, Deployment, StatefulSet, object::Body};

/// The state of a rollout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Progress {
    /// In progress, with a description of what is missing.
    Waiting(String),
    /// Every pod has the current template and is available.
    Done,
    /// The rollout cannot finish without intervention, for the given reason.
    Stuck(String),
}

/// Returns the rollout's progress, or `None` for a kind without rollouts.
#[must_use]
pub fn rollout_progress(object: &v1::Object) -> Option<Progress> {
    match object.body.as_ref()? {
        Body::Deployment(deployment) => Some(deployment_progress(deployment)),
        Body::DaemonSet(set) => Some(daemon_set_progress(set)),
        Body::StatefulSet(set) => Some(stateful_set_progress(set)),
        _ => None,
    }
}

fn deployment_progress(deployment: &Deployment) -> Progress {
    let generation = deployment.metadata.as_ref().map_or(0, |metadata| metadata.generation);
    let status = deployment.status.clone().unwrap_or_default();
    let desired = deployment.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
    if status.observed_generation < generation {
        return Progress::Waiting("the controller has not observed the change yet".to_owned());
    }
    let stalled = status
        .conditions
        .iter()
        .find(|condition| condition.r#type == "Progressing" && condition.status == "False");
    let failure = status
        .conditions
        .iter()
        .find(|condition| condition.r#type == "ReplicaFailure" && condition.status == "True");
    if let Some(stalled) = stalled {
        return Progress::Stuck(failure.unwrap_or(stalled).message.clone());
    }
    let old = status.replicas.saturating_sub(status.updated_replicas);
    let is_paused = deployment.spec.as_ref().is_some_and(|spec| spec.paused);
    match () {
        () if status.updated_replicas < desired => {
            let suffix = match (failure, is_paused) {
                (Some(failure), _) => format!(": {}", failure.message),
                (None, true) => ": the rollout is paused".to_owned(),
                (None, false) => String::new(),
            };
            let updated = status.updated_replicas;
            Progress::Waiting(format!("{updated} of {desired} pods have the new template{suffix}"))
        }
        () if old > 0 => Progress::Waiting(format!("{old} old pods are pending termination")),
        () if status.available_replicas < desired => Progress::Waiting(format!(
            "{} of {desired} pods are available",
            status.available_replicas
        )),
        () => Progress::Done,
    }
}

fn daemon_set_progress(set: &DaemonSet) -> Progress {
    let generation = set.metadata.as_ref().map_or(0, |metadata| metadata.generation);
    let status = set.status.clone().unwrap_or_default();
    let desired = status.desired_number_scheduled;
    match () {
        () if status.observed_generation < generation => {
            Progress::Waiting("the controller has not observed the change yet".to_owned())
        }
        () if status.updated_number_scheduled < desired => Progress::Waiting(format!(
            "{} of {desired} pods have the new template",
            status.updated_number_scheduled
        )),
        () if status.number_available < desired => Progress::Waiting(format!(
            "{} of {desired} pods are available",
            status.number_available
        )),
        () => Progress::Done,
    }
}

fn stateful_set_progress(set: &StatefulSet) -> Progress {
    let generation = set.metadata.as_ref().map_or(0, |metadata| metadata.generation);
    let status = set.status.clone().unwrap_or_default();
    let spec = set.spec.clone().unwrap_or_default();
    let desired = spec.replicas.unwrap_or(1);
    let rolling_update = spec.update_strategy.and_then(|strategy| strategy.rolling_update);
    let updated =
        desired.saturating_sub(rolling_update.map_or(0, |rolling_update| rolling_update.partition));
    match () {
        () if status.observed_generation < generation => {
            Progress::Waiting("the controller has not observed the change yet".to_owned())
        }
        () if status.updated_replicas < updated => Progress::Waiting(format!(
            "{} of {updated} pods have the new template",
            status.updated_replicas
        )),
        () if status.available_replicas < desired => Progress::Waiting(format!(
            "{} of {desired} pods are available",
            status.available_replicas
        )),
        () => Progress::Done,
    }
}

#[cfg(test)]
mod tests {
    use boss_proto::{object::Resource, v1::*};

    use super::{Progress, rollout_progress};

    fn deployment(observed: u32, counts: [u32; 3], progressing: &str) -> boss_proto::v1::Object {
        let [replicas, updated_replicas, available_replicas] = counts;
        let condition = |kind: &str, status: &str, message: &str| Condition {
            r#type: kind.to_owned(),
            status: status.to_owned(),
            message: message.to_owned(),
            ..Condition::default()
        };
        let status = DeploymentStatus {
            observed_generation: observed,
            replicas,
            updated_replicas,
            available_replicas,
            conditions: vec![condition("Progressing", progressing, "late")],
            ..DeploymentStatus::default()
        };
        Deployment {
            metadata: Some(ObjectMeta { generation: 2, ..ObjectMeta::default() }),
            spec: Some(DeploymentSpec { replicas: Some(3), ..DeploymentSpec::default() }),
            status: Some(status),
            ..Deployment::default()
        }
        .into_object()
    }

    #[test]
    fn a_rollout_is_done_when_every_pod_is_updated_and_available() {
        let waiting = |text: &str| Progress::Waiting(text.to_owned());
        for (observed, counts, progressing, expected) in [
            (1, [3, 3, 3], "True", waiting("the controller has not observed the change yet")),
            (2, [4, 1, 3], "True", waiting("1 of 3 pods have the new template")),
            (2, [4, 3, 3], "True", waiting("1 old pods are pending termination")),
            (2, [3, 3, 2], "True", waiting("2 of 3 pods are available")),
            (2, [3, 3, 3], "True", Progress::Done),
            (2, [4, 1, 3], "False", Progress::Stuck("late".to_owned())),
        ] {
            assert_eq!(
                rollout_progress(&deployment(observed, counts, progressing)),
                Some(expected)
            );
        }
        assert_eq!(rollout_progress(&Object::empty(boss_proto::kind::Kind::Pod)), None);
    }

    #[test]
    fn pods_below_the_partition_need_no_new_template() {
        let set = |updated_replicas: u32, available_replicas: u32| {
            let rolling_update = StatefulSetRollingUpdate { partition: 2, ..Default::default() };
            let strategy = StatefulSetUpdateStrategy {
                rolling_update: Some(rolling_update),
                ..Default::default()
            };
            let spec = StatefulSetSpec {
                replicas: Some(3),
                update_strategy: Some(strategy),
                ..StatefulSetSpec::default()
            };
            let status =
                StatefulSetStatus { updated_replicas, available_replicas, ..Default::default() };
            StatefulSet { spec: Some(spec), status: Some(status), ..StatefulSet::default() }
        };
        let waiting = |text: &str| Some(Progress::Waiting(text.to_owned()));
        assert_eq!(
            rollout_progress(&set(0, 3).into()),
            waiting("0 of 1 pods have the new template")
        );
        assert_eq!(rollout_progress(&set(1, 2).into()), waiting("2 of 3 pods are available"));
        assert_eq!(rollout_progress(&set(1, 3).into()), Some(Progress::Done));
    }
}
