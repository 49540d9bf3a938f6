//! Defaults of workloads and of the pods in their templates.

use super::{fill_claim, fill_template_spec, normalize_pod, set_if_empty};
use crate::{
    builds,
    intent::RestartPolicy,
    v1::{
        self, DaemonSetSpec, DeploymentSpec, JobSpec, LabelSelector, PodTemplateSpec,
        ReplicaSetSpec, object::Body,
    },
};

/// The default `maxSurge` and `maxUnavailable` of a Deployment.
const ROLLING_UPDATE_DEFAULT: &str = "25%";
const PROGRESS_DEADLINE_SECONDS: u32 = 600;
const REVISION_HISTORY_LIMIT: u32 = 10;
const BACKOFF_LIMIT: u32 = 6;
const SUCCESSFUL_JOBS_HISTORY_LIMIT: u32 = 3;
const FAILED_JOBS_HISTORY_LIMIT: u32 = 1;

/// Fills in the defaults of a workload.
pub(super) fn fill(body: &mut Body) {
    match body {
        Body::ReplicaSet(set) => set.spec.iter_mut().for_each(fill_replica_set),
        Body::Deployment(deployment) => deployment.spec.iter_mut().for_each(fill_deployment),
        Body::Job(job) => job.spec.iter_mut().for_each(fill_job),
        Body::DaemonSet(set) => set.spec.iter_mut().for_each(fill_daemon_set),
        Body::CronJob(job) => job.spec.iter_mut().for_each(fill_cron_job),
        Body::StatefulSet(set) => set.spec.iter_mut().for_each(fill_stateful_set),
        Body::SandboxPool(pool) => pool.spec.iter_mut().for_each(fill_pool),
        Body::Build(build) => fill_build(build.spec.get_or_insert_default()),
        _ => {}
    }
}

/// Normalizes the pod template of a workload in the same way as a pod.
pub(super) fn normalize(body: &mut Body) {
    if let Body::StatefulSet(set) = body {
        let claims = set.spec.iter_mut().flat_map(|spec| &mut spec.volume_claim_templates);
        claims.for_each(normalize_claim);
    }
    if let Some(spec) = body.template_mut().and_then(|template| template.spec.as_mut()) {
        normalize_pod(spec);
    }
}

fn fill_replica_set(spec: &mut ReplicaSetSpec) {
    spec.replicas.get_or_insert(1);
    fill_template(spec.template.as_mut(), RestartPolicy::Always);
    fill_selector(&mut spec.selector, spec.template.as_ref());
}

fn fill_pool(spec: &mut v1::SandboxPoolSpec) {
    spec.buffer.get_or_insert(1);
    fill_template(spec.template.as_mut(), RestartPolicy::Never);
}

fn fill_build(spec: &mut v1::BuildSpec) {
    spec.step_timeout_seconds.get_or_insert(builds::STEP_TIMEOUT_SECONDS_DEFAULT);
    spec.ttl_seconds_after_finished.get_or_insert(builds::TTL_SECONDS_DEFAULT);
    let pod = spec.template.get_or_insert_default().spec.get_or_insert_default();
    if pod.containers.is_empty() {
        pod.containers.push(v1::Container::default());
    }
    builds::STEP_CONTAINER.clone_into(&mut pod.containers[0].name);
    set_if_empty(&mut pod.containers[0].image, "scratch");
    fill_template(spec.template.as_mut(), RestartPolicy::Never);
}

fn fill_deployment(spec: &mut DeploymentSpec) {
    spec.replicas.get_or_insert(1);
    spec.revision_history_limit.get_or_insert(REVISION_HISTORY_LIMIT);
    spec.progress_deadline_seconds.get_or_insert(PROGRESS_DEADLINE_SECONDS);
    let strategy = spec.strategy.get_or_insert_default();
    set_if_empty(&mut strategy.r#type, "RollingUpdate");
    if strategy.r#type == "RollingUpdate" {
        let rolling_update = strategy.rolling_update.get_or_insert_default();
        set_if_empty(&mut rolling_update.max_unavailable, ROLLING_UPDATE_DEFAULT);
        set_if_empty(&mut rolling_update.max_surge, ROLLING_UPDATE_DEFAULT);
    } else if strategy.rolling_update.as_ref().is_some_and(is_default) {
        // These are defaults left over from an earlier RollingUpdate strategy.
        strategy.rolling_update = None;
    }
    fill_template(spec.template.as_mut(), RestartPolicy::Always);
    fill_selector(&mut spec.selector, spec.template.as_ref());
}

fn is_default(steps: &v1::RollingUpdate) -> bool {
    steps.max_unavailable == ROLLING_UPDATE_DEFAULT && steps.max_surge == ROLLING_UPDATE_DEFAULT
}

fn fill_daemon_set(spec: &mut DaemonSetSpec) {
    spec.revision_history_limit.get_or_insert(REVISION_HISTORY_LIMIT);
    let strategy = spec.update_strategy.get_or_insert_default();
    set_if_empty(&mut strategy.r#type, "RollingUpdate");
    if strategy.r#type == "RollingUpdate" {
        let steps = strategy.rolling_update.get_or_insert_default();
        set_if_empty(&mut steps.max_unavailable, "1");
        set_if_empty(&mut steps.max_surge, "0");
    }
    fill_template(spec.template.as_mut(), RestartPolicy::Always);
    fill_selector(&mut spec.selector, spec.template.as_ref());
}

fn fill_stateful_set(spec: &mut v1::StatefulSetSpec) {
    spec.replicas.get_or_insert(1);
    spec.revision_history_limit.get_or_insert(REVISION_HISTORY_LIMIT);
    set_if_empty(&mut spec.pod_management_policy, "OrderedReady");
    let strategy = spec.update_strategy.get_or_insert_default();
    set_if_empty(&mut strategy.r#type, "RollingUpdate");
    if strategy.r#type == "RollingUpdate" {
        set_if_empty(&mut strategy.rolling_update.get_or_insert_default().max_unavailable, "1");
    }
    let retention = spec.persistent_volume_claim_retention_policy.get_or_insert_default();
    set_if_empty(&mut retention.when_deleted, "Retain");
    set_if_empty(&mut retention.when_scaled, "Retain");
    for claim in &mut spec.volume_claim_templates {
        normalize_claim(claim);
        fill_claim(claim);
    }
    fill_template(spec.template.as_mut(), RestartPolicy::Always);
    fill_selector(&mut spec.selector, spec.template.as_ref());
}

/// Clears the type fields of a claim template, which are implied, and its status.
fn normalize_claim(claim: &mut v1::PersistentVolumeClaim) {
    claim.api_version.clear();
    claim.kind.clear();
    claim.status = None;
}

fn fill_job(spec: &mut JobSpec) {
    // If neither is set, one successful pod completes the job.
    if spec.completions.is_none() && spec.parallelism.is_none() {
        spec.completions = Some(1);
    }
    spec.parallelism.get_or_insert(1);
    spec.backoff_limit.get_or_insert(BACKOFF_LIMIT);
    set_if_empty(&mut spec.completion_mode, "NonIndexed");
    let rules = spec.pod_failure_policy.iter_mut().flat_map(|policy| &mut policy.rules);
    for condition in rules.flat_map(|rule| &mut rule.on_pod_conditions) {
        set_if_empty(&mut condition.status, "True");
    }
    fill_template(spec.template.as_mut(), RestartPolicy::Never);
}

fn fill_cron_job(spec: &mut v1::CronJobSpec) {
    set_if_empty(&mut spec.concurrency_policy, "Allow");
    spec.successful_jobs_history_limit.get_or_insert(SUCCESSFUL_JOBS_HISTORY_LIMIT);
    spec.failed_jobs_history_limit.get_or_insert(FAILED_JOBS_HISTORY_LIMIT);
    spec.job_template.iter_mut().flat_map(|template| &mut template.spec).for_each(fill_job);
}

fn fill_template(template: Option<&mut PodTemplateSpec>, restart: RestartPolicy) {
    let Some(spec) = template.and_then(|template| template.spec.as_mut()) else { return };
    set_if_empty(&mut spec.restart_policy, restart.as_str());
    fill_template_spec(spec);
}

/// Defaults a missing selector to the labels of the template.
fn fill_selector(selector: &mut Option<LabelSelector>, template: Option<&PodTemplateSpec>) {
    if selector.is_some() {
        return;
    }
    let labels = template.and_then(|template| template.metadata.as_ref());
    if let Some(metadata) = labels.filter(|metadata| !metadata.labels.is_empty()) {
        let match_labels = metadata.labels.clone();
        *selector = Some(LabelSelector { match_labels, match_expressions: Vec::new() });
    }
}

#[cfg(test)]
mod tests {
    use crate::{
        defaults::fill,
        manifest,
        object::Resource,
        v1::{Deployment, StatefulSet},
    };

    #[test]
    fn a_minimal_deployment_gets_all_defaults_and_filling_is_idempotent() {
        let text = "apiVersion: boss.dev/v1\nkind: Deployment\nmetadata: {name: web}\nspec:
  template: {metadata: {labels: {app: web}}, spec: {containers: [{command: [sleep, '9']}]}}";
        let mut object = manifest::from_yaml(text).unwrap().remove(0);
        fill(&mut object);
        let filled = object.clone();
        fill(&mut object);
        assert_eq!(object, filled);
        let spec = Deployment::from_object(&filled).unwrap().spec.clone().unwrap();
        assert_eq!(spec.replicas, Some(1));
        assert_eq!(spec.selector.unwrap().match_labels["app"], "web");
        let pod = spec.template.unwrap().spec.unwrap();
        assert_eq!((&*pod.restart_policy, &*pod.containers[0].name), ("Always", "main"));
    }

    #[test]
    fn claim_templates_get_the_defaults_of_claims_and_have_no_status() {
        let text = "apiVersion: boss.dev/v1\nkind: StatefulSet\nmetadata: {name: db}\nspec:
  template: {metadata: {labels: {app: db}}, spec: {containers: [{command: [sleep, '9']}]}}
  volumeClaimTemplates: [{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, status: {phase: Bound}}]";
        let mut object = manifest::from_yaml(text).unwrap().remove(0);
        fill(&mut object);
        let filled = object.clone();
        fill(&mut object);
        assert_eq!(object, filled);
        let spec = StatefulSet::from_object(&filled).unwrap().spec.clone().unwrap();
        let claim = &spec.volume_claim_templates[0];
        assert_eq!((&*claim.api_version, &*claim.kind, &claim.status), ("", "", &None));
        assert_eq!(claim.spec.as_ref().unwrap().access_modes, ["ReadWriteOnce"]);
        let steps = spec.update_strategy.unwrap().rolling_update.unwrap();
        assert_eq!((steps.partition, &*steps.max_unavailable), (0, "1"));
    }
}
