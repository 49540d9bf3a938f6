//! Stores a request's trace context in the pods that it creates or claims. The scheduler and the
//! agent learn of a pod from a watch, which has no headers.

use boss_proto::{
    limits::{ANNOTATIONS_BYTES_MAX, OBJECT_BYTES_MAX},
    raft::v1::{Operation, operation::Action},
    v1::{Object, object::Body},
};
use boss_trace::{ANNOTATION, TraceContext};
use prost::Message;

/// Larger pods are not annotated, so that tracing never takes one over a size limit.
const POD_BYTES_MAX: usize = OBJECT_BYTES_MAX - 1024;
const _: () = assert!(OBJECT_BYTES_MAX <= ANNOTATIONS_BYTES_MAX);

/// Sets the annotation of each new pod. Without a context it is removed, because the manifest may
/// be a copy of a traced pod.
pub(super) fn annotate_pods(operations: &mut [Operation], context: Option<TraceContext>) {
    for operation in operations {
        match &mut operation.action {
            Some(Action::Create(create)) => annotate(create.object.as_mut(), context),
            Some(Action::Claim(claim)) => annotate(claim.pod.as_mut(), context),
            Some(Action::Txn(txn)) => {
                annotate_pods(&mut txn.success, context);
                annotate_pods(&mut txn.failure, context);
            }
            _ => {}
        }
    }
}

fn annotate(object: Option<&mut Object>, context: Option<TraceContext>) {
    let Some(Body::Pod(pod)) = object.and_then(|object| object.body.as_mut()) else { return };
    // A fork without a spec is a copy of the first fork, and gets its annotations during apply.
    let context = context.filter(|_| pod.spec.is_some() && pod.encoded_len() <= POD_BYTES_MAX);
    let Some(metadata) = &mut pod.metadata else { return };
    match context {
        Some(context) => metadata.annotations.insert(ANNOTATION.to_owned(), context.to_string()),
        None => metadata.annotations.remove(ANNOTATION),
    };
}

#[cfg(test)]
mod tests {
    use boss_proto::v1::{ObjectMeta, Pod, PodSpec};

    use super::*;

    #[test]
    fn a_copied_annotation_is_replaced_or_removed() {
        let traceparent = format!("00-{:032}-{:016}-01", 1, 2);
        let context = TraceContext::parse(&traceparent);
        for (padding, context, expected) in
            [(0, context, Some(&traceparent)), (0, None, None), (POD_BYTES_MAX, context, None)]
        {
            let mut metadata = ObjectMeta::default();
            metadata.annotations.insert(ANNOTATION.to_owned(), "copied".to_owned());
            metadata.annotations.insert("padding".to_owned(), "x".repeat(padding));
            let spec = Some(PodSpec::default());
            let mut pod = Object::from(Pod { metadata: Some(metadata), spec, ..Pod::default() });
            annotate(Some(&mut pod), context);
            assert_eq!(pod.metadata().unwrap().annotations.get(ANNOTATION), expected);
        }
    }
}
