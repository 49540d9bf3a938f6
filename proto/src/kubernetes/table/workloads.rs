//! The table rows for workloads, autoscalers and disruption budgets.

use serde_json::json;

use super::{NOT_YET, Row, row};

pub(super) fn rows() -> Vec<Row> {
    [apps(), jobs(), scaling()].into_iter().flatten().collect()
}

fn with_status(kind: &'static str) -> Row {
    row(kind).defaults(json!({"status": {}}))
}

fn apps() -> Vec<Row> {
    vec![
        row("PodTemplateSpec").defaults(json!({"metadata": {}})),
        row("RollingUpdate").types(json!({"maxSurge": "intOrString", "maxUnavailable": "intOrString"})),
        with_status("Deployment"),
        row("DeploymentStatus").internal(&["lastProgressTime", "revision"]),
        with_status("ReplicaSet"),
        row("ReplicaSetStatus").defaults(json!({"replicas": 0})),
        with_status("DaemonSet"),
        row("DaemonSetStatus").defaults(json!({
            "currentNumberScheduled": 0, "desiredNumberScheduled": 0, "numberMisscheduled": 0, "numberReady": 0,
        })),
        with_status("StatefulSet"),
        row("StatefulSetSpec").defaults(json!({"serviceName": ""})),
        row("StatefulSetRollingUpdate")
            .types(json!({"maxUnavailable": "intOrString"}))
            .defaults(json!({"partition": 0})),
        row("StatefulSetOrdinals").defaults(json!({"start": 0})),
        row("StatefulSetStatus")
            .internal(&["ordinalsByRevision"])
            .defaults(json!({"availableReplicas": 0, "replicas": 0})),
        row("ControllerRevision")
            .internal(&["template"])
            .types(json!({"data": {"spec": {"template": "PodTemplateSpec"}}}))
            .defaults(json!({"revision": 0})),
    ]
}

fn jobs() -> Vec<Row> {
    vec![
        with_status("Job"),
        row("JobSpec")
            .ignored(json!({
                "manualSelector": "boolean", "scheduling": "any",
                "successPolicy": {"rules": [{"succeededCount": "integer", "succeededIndexes": "string"}]},
            }))
            .refused(NOT_YET, json!({"backoffLimitPerIndex": "integer", "maxFailedIndexes": "integer"}))
            .keeps_zero(&["suspend"]),
        row("JobStatus")
            .derived(json!({"uncountedTerminatedPods": {"failed": ["string"], "succeeded": ["string"]}}))
            .defaults(json!({"ready": 0, "terminating": 0})),
        with_status("CronJob"),
        row("CronJobSpec").defaults(json!({"suspend": false})),
        row("JobTemplateSpec").defaults(json!({"metadata": {}})),
        row("CronJobStatus").internal(&["observedSchedule", "scheduleChangeTime"]),
    ]
}

fn scaling() -> Vec<Row> {
    let type_and_metadata =
        || json!({"apiVersion": "string", "kind": "string", "metadata": "ObjectMeta"});
    vec![
        with_status("PodDisruptionBudget"),
        row("PodDisruptionBudgetSpec")
            .types(json!({"maxUnavailable": "intOrString", "minAvailable": "intOrString"})),
        row("PodDisruptionBudgetStatus").defaults(json!({
            "currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0,
        })),
        with_status("HorizontalPodAutoscaler"),
        row("HorizontalPodAutoscalerSpec").internal(&["active"]),
        row("HorizontalPodAutoscalerStatus").defaults(json!({"desiredReplicas": 0})),
        row("HpaScalingRules").types(json!({"tolerance": "quantity"})),
        row("MetricTarget").types(json!({"averageValue": "quantity", "value": "quantity"})),
        row("MetricStatus").defaults(json!({"type": ""})),
        row("MetricValueStatus").types(json!({"averageValue": "quantity"})),
        // `HorizontalPodAutoscalerV1` and `Scale` have no protobuf message in Boss.
        row("HorizontalPodAutoscalerV1").types(type_and_metadata()).types(json!({
            "spec": {"maxReplicas": "integer", "minReplicas": "integer", "scaleTargetRef": "ScaleTarget",
                     "targetCPUUtilizationPercentage": "integer"},
            "status": {"currentCPUUtilizationPercentage": "integer", "currentReplicas": "integer",
                       "desiredReplicas": "integer", "lastScaleTime": "time", "observedGeneration": "integer"},
        })),
        row("Scale").types(type_and_metadata()).types(json!({
            "spec": {"replicas": "integer"}, "status": {"replicas": "integer", "selector": "string"},
        })),
    ]
}
