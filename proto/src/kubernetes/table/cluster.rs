//! The table rows for metadata and for the kinds that have no pods.

use serde_json::json;

use super::{Row, row};

const UNSUPPORTED_DATA_SOURCE: &str =
    "is not supported: the data that it refers to is not in this cluster";
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";

pub(super) fn rows() -> Vec<Row> {
    [metadata(), core(), nodes(), network(), storage(), policy()].into_iter().flatten().collect()
}

fn metadata() -> Vec<Row> {
    vec![
        row("ObjectMeta")
            .internal(&["preservedFields"])
            .types(json!({"resourceVersion": "string"}))
            .derived(json!({
                "creationTimestamp": "time", "deletionGracePeriodSeconds": "integer", "generation": "integer",
                "managedFields": [{"apiVersion": "string", "fieldsType": "string", "fieldsV1": "any", "manager": "string",
                                   "operation": "string", "subresource": "string", "time": "time"}],
                "selfLink": "string",
            })),
        row("OwnerReference").informative(json!({"apiVersion": "string"})),
        row("ObjectReference")
            .informative(json!({"apiVersion": "string", "fieldPath": "string", "resourceVersion": "string"})),
        row("Condition").derived(
            json!({"lastHeartbeatTime": "time", "lastProbeTime": "time", "lastUpdateTime": "time"}),
        ),
    ]
}

fn core() -> Vec<Row> {
    vec![
        row("Namespace")
            .derived(json!({"spec": {"finalizers": ["string"]}}))
            .defaults(json!({"spec": {"finalizers": ["kubernetes"]}, "status": {}})),
        row("NamespaceStatus").defaults(json!({"phase": "Active"})),
        row("ServiceAccount").ignored(json!({"secrets": ["ObjectReference"]})),
        row("ConfigMap").keeps_zero(&["immutable"]),
        row("Secret").internal(&["sealed", "serviceAccountName"]).keeps_zero(&["immutable"]),
        row("Event")
            .types(json!({"source": {"component": "string", "host": "string"}}))
            .informative(json!({
                "action": "string", "eventTime": "microTime", "related": "ObjectReference",
                "reportingComponent": "string", "reportingInstance": "string",
                "series": {"count": "integer", "lastObservedTime": "microTime"},
            }))
            .defaults(json!({"involvedObject": {}, "reportingInstance": "", "source": {}})),
        row("LeaseSpec")
            .internal(&["persistent"])
            .keeps_zero(&["holder"])
            .renamed(&[
                ("holderIdentity", "holder"),
                ("leaseDurationSeconds", "durationSeconds"),
                ("renewTime", "renewedAt"),
            ])
            .types(json!({"renewTime": "microTime"}))
            .informative(json!({"acquireTime": "microTime", "leaseTransitions": "integer"}))
            .ignored(json!({"preferredHolder": "string", "strategy": "string"})),
        row("PriorityClass").defaults(json!({"value": 0})),
        row("RuntimeClass").own(&["defaults", "isolation", "sandboxClass"]),
    ]
}

fn nodes() -> Vec<Row> {
    vec![
        row("Node").defaults(json!({"spec": {}, "status": {}})),
        row("NodeSpec")
            .internal(&["drain"])
            .derived(json!({"podCIDR": "string"}))
            .informative(json!({"providerID": "string"})),
        row("Taint").informative(json!({"timeAdded": "time"})),
        row("NodeStatus")
            .internal(&["drain", "podAddresses", "podCIDRs", "podRangesMax", "runtimeCapabilities", "wireguardPublicKey"])
            .types(json!({"addresses": [{"address": "string", "type": "string"}]}))
            .defaults(json!({"nodeInfo": {}})),
        row("NodeImage").internal(&["digest", "imported", "size"]).derived(json!({"sizeBytes": "integer"})),
        row("NodeInfo")
            .internal(&["claim", "hostname", "stateId"])
            .renamed(&[
                ("bootID", "bootId"),
                ("kernelVersion", "kernel"),
                ("kubeletVersion", "agentVersion"),
            ])
            .derived(json!({
                "containerRuntimeVersion": "string", "kubeProxyVersion": "string", "machineID": "string",
                "osImage": "string", "systemUUID": "string",
            }))
            .defaults(json!({
                "architecture": "", "bootID": "", "containerRuntimeVersion": "", "kernelVersion": "",
                "kubeProxyVersion": "", "kubeletVersion": "", "machineID": "", "operatingSystem": "", "osImage": "",
                "systemUUID": "",
            })),
    ]
}

fn network() -> Vec<Row> {
    vec![
        row("Service").defaults(json!({"status": {}})),
        row("ServiceSpec")
            .ignored(json!({
                "allocateLoadBalancerNodePorts": "boolean", "externalIPs": ["string"], "healthCheckNodePort": "integer",
                "loadBalancerClass": "string", "loadBalancerIP": "string", "trafficDistribution": "string",
            }))
            .derived(json!({"clusterIPs": ["string"]}))
            .informative(json!({"ipFamilies": ["string"], "ipFamilyPolicy": "string"}))
            .refused(
                "is not supported: every client would be allowed",
                json!({"loadBalancerSourceRanges": ["string"]}),
            ),
        row("ServicePort").types(json!({"targetPort": "intOrString"})),
        row("ServiceStatus")
            .internal(&["endpoints"])
            .defaults(json!({"loadBalancer": {}})),
        row("EndpointSlice").defaults(json!({"endpoints": [], "ports": []})),
        row("SliceEndpoint")
            .derived(json!({"deprecatedTopology": {"*": "string"}}))
            .informative(json!({"hints": {"forNodes": [{"name": "string"}], "forZones": [{"name": "string"}]}}))
            .defaults(json!({"conditions": {}})),
        row("PortStatus").defaults(json!({"port": 0, "protocol": ""})),
        row("Ingress").defaults(json!({"status": {}})),
        row("IngressBackend")
            .ignored(json!({"resource": {"apiGroup": "string", "kind": "string", "name": "string"}})),
        row("IngressStatus").internal(&["conditions", "hosts"]).defaults(json!({"loadBalancer": {}})),
        row("NetworkPolicy").internal(&["status"]),
        row("NetworkPolicyPort").types(json!({"port": "intOrString"})),
    ]
}

fn storage() -> Vec<Row> {
    vec![
        // Kubernetes also shows `apiVersion` and `kind` in a StatefulSet's claim templates.
        row("PersistentVolumeClaim")
            .defaults(json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "status": {}})),
        row("PersistentVolumeClaimSpec")
            .keeps_zero(&["storageClassName"])
            .ignored(json!({"selector": "LabelSelector", "volumeAttributesClassName": "string"}))
            .refused(UNSUPPORTED_DATA_SOURCE, json!({"dataSourceRef": "any", "volumeName": "string"}))
            .defaults(json!({"resources": {}})),
        row("StorageAmount").types(json!({"storage": "quantity"})),
        row("PersistentVolumeClaimStatus")
            .internal(&["namespaceUid", "nodeName", "provisioning", "reclaimPolicy", "restoredFrom", "stateId"])
            .defaults(json!({"phase": "Pending"})),
        row("StorageClass")
            .own(&["snapshots"])
            .ignored(json!({
                "allowedTopologies": [{"matchLabelExpressions": [{"key": "string", "values": ["string"]}]}],
                "mountOptions": ["string"],
            }))
            .defaults(json!({"provisioner": "", "volumeBindingMode": "WaitForFirstConsumer"})),
    ]
}

fn policy() -> Vec<Row> {
    vec![
        row("ResourceQuota").defaults(json!({"status": {}})),
        row("ResourceQuotaSpec").types(json!({"hard": {"*": "quantity"}})).refused(
            "is not supported yet: the quota would count all pods",
            json!({"scopeSelector": "any", "scopes": ["string"]}),
        ),
        row("ResourceQuotaStatus")
            .types(json!({"hard": {"*": "quantity"}, "used": {"*": "quantity"}})),
        row("LimitRangeSpec").defaults(json!({"limits": []})),
        row("LimitRangeItem")
            .internal(&["maxStorage", "minStorage"])
            .renamed(&[("default", "defaultLimit")]),
        row("Role").internal(&["confirmed"]),
        row("ClusterRole").internal(&["aggregatedRules", "confirmed"]),
        row("PolicyRule").renamed(&[("nonResourceURLs", "nonResourcePaths")]),
        row("AggregationRule").types(json!({"clusterRoleSelectors": ["LabelSelector"]})),
        row("RoleRef").defaults(json!({"apiGroup": RBAC_GROUP})),
    ]
}
