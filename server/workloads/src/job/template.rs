//! Builds the pods of a Job from its template. Pure.

use boss_proto::{
    intent::{RestartPolicy, SandboxClass},
    labels,
    v1::{EnvVar, Pod},
};
use boss_raft_state::Record;

use super::{JobSync, counting::COUNTED, finalizer, pods};

const JOB_NAME: &str = "batch.kubernetes.io/job-name";
/// The legacy form of the job name label, which existing scripts use.
const JOB_NAME_LEGACY: &str = "job-name";
/// The label by which a job selects its pods.
pub(crate) const JOB_UID: &str = "batch.kubernetes.io/controller-uid";
const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";

impl JobSync<'_> {
    /// Builds a new pod, with its completion index if the Job is indexed.
    pub(super) fn new_pod(&self, index: Option<u32>) -> Option<Pod> {
        let job = self.input.record;
        let mut pod = pods::from_template(job, self.spec.template.as_ref()?);
        let metadata = pod.metadata.get_or_insert_default();
        for label in [JOB_NAME, JOB_NAME_LEGACY] {
            metadata.labels.insert(label.to_owned(), job.key.name.clone());
        }
        metadata.labels.insert(JOB_UID.to_owned(), job.metadata().uid.clone());
        // The template may have been copied from a finished pod.
        metadata.annotations.remove(COUNTED);
        finalizer::set(metadata, self.supports_job_tracking());
        if self.spec.backoff_limit == Some(0) {
            // The agent would restart a failed container before the controller learns of the
            // failure.
            pod.spec.get_or_insert_default().restart_policy = RestartPolicy::Never.to_string();
        }
        if let Some(index) = index {
            set_index(&mut pod, &job.key.name, index);
        }
        Some(pod)
    }
}

/// Returns the completion index of a pod of an indexed Job.
pub(super) fn index_of(record: &Record) -> Option<u32> {
    record.visit(|object| object.metadata()?.annotations.get(COMPLETION_INDEX)?.parse().ok())
}

/// Sets the pod's completion index in its metadata, host name and environment.
fn set_index(pod: &mut Pod, job: &str, index: u32) {
    let index = index.to_string();
    let metadata = pod.metadata.get_or_insert_default();
    for map in [&mut metadata.annotations, &mut metadata.labels] {
        map.insert(COMPLETION_INDEX.to_owned(), index.clone());
    }
    metadata.generate_name = format!("{}{index}-", pods::name_prefix(job, index.len() + 6));
    let spec = pod.spec.get_or_insert_default();
    let hostname = format!("{job}-{index}");
    // A process shares the node's host name, and a Job's name may be too long for a host name.
    if SandboxClass::resolve(spec) != Ok(SandboxClass::Process)
        && labels::check_name(&hostname).is_ok()
    {
        spec.hostname = hostname;
    }
    let variable =
        EnvVar { name: "JOB_COMPLETION_INDEX".to_owned(), value: index, ..EnvVar::default() };
    for container in spec.init_containers.iter_mut().chain(&mut spec.containers) {
        if !container.env.iter().any(|other| other.name == variable.name) {
            container.env.push(variable.clone());
        }
    }
}
