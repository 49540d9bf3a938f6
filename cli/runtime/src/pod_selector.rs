//! Computes the label selector for the pods of a workload or a Service.

use boss_proto::{
    selector,
    snapshots::DETACHED,
    v1::{Object, object::Body},
};

/// Returns the selector for an object's pods, or `None` if it has no pods.
/// Forks of those pods have the same labels, and are left out.
pub fn labels(object: &Object) -> Option<String> {
    let labels = selector_of(object)?;
    Some(if labels.is_empty() { format!("!{DETACHED}") } else { format!("{labels},!{DETACHED}") })
}

fn selector_of(object: &Object) -> Option<String> {
    match object.body.as_ref()? {
        Body::Service(service) => {
            let labels = &service.spec.as_ref()?.selector;
            let terms: Vec<_> =
                labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
            (!terms.is_empty()).then(|| terms.join(","))
        }
        Body::Job(job) => {
            let name = &job.metadata.as_ref()?.name;
            Some(format!("batch.kubernetes.io/job-name={name}"))
        }
        _ => selector::of_workload(object.selector()).map(|selector| selector.to_string()),
    }
}
