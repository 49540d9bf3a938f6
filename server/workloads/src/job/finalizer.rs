//! The finalizer that keeps a job's pod in the registry until the job has counted it, and the
//! controller that removes it from orphaned pods. Pure.

use boss_proto::{key::Key, kind::Kind, v1::ObjectMeta};
use boss_raft_state::{Event, EventKind, Record, View, summary::JOB_FINALIZER};

use super::{Action, Plan, PlanInput, Workload, is_counted};

/// Returns whether the pod has the finalizer.
pub(super) fn is_present(pod: &Record) -> bool {
    pod.is_pod_matching(|pod| pod.has_job_finalizer)
}

/// Adds or removes the finalizer.
pub(super) fn set(metadata: &mut ObjectMeta, should_have: bool) {
    metadata.finalizers.retain(|finalizer| finalizer != JOB_FINALIZER);
    metadata.finalizers.extend(should_have.then(|| JOB_FINALIZER.to_owned()));
}

/// Removes the finalizer from pods whose job was deleted or no longer owns them.
pub(crate) struct OrphanedPods;

impl Workload for OrphanedPods {
    const NAME: &'static str = "orphaned-job-pods";
    const KIND: Kind = Kind::Pod;
    const OWNS: &'static [Kind] = &[Kind::Job];

    fn plan(input: PlanInput<'_>) -> Plan {
        let mut plan = Plan::default();
        let pod = input.record;
        if is_present(pod) && (is_counted(pod) || !has_job(input.view, pod)) {
            let mut object = pod.object.clone();
            object.metadata_mut().into_iter().for_each(|metadata| set(metadata, false));
            plan.add(Action::Update(pod.clone(), object));
        }
        plan
    }

    fn is_relevant(pod: &Record) -> bool {
        is_present(pod)
    }

    fn affected_by(view: &View, event: &Event) -> Option<Vec<Key>> {
        let job = &event.record;
        if event.kind != EventKind::Deleted && !job.is_terminating() {
            return Some(Vec::new());
        }
        let uid = job.uid();
        Some(view.owners().dependents(&uid).filter(|key| key.kind == Kind::Pod).cloned().collect())
    }
}

fn has_job(view: &View, pod: &Record) -> bool {
    pod.pod_summary().and_then(|pod| pod.controller.as_ref()).is_some_and(|owner| {
        let job = view.get(&Key::new(Kind::Job, &*pod.key.namespace, &*owner.name));
        job.is_some_and(|job| job.metadata().uid == *owner.uid && !job.is_terminating())
    })
}
