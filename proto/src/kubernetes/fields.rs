//! What becomes of fields that Kubernetes has and we have not.

/// What becomes of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    /// It says nothing about what is wanted.
    Silent,
    /// The object does as well without it, and its author is told.
    Ignored,
    /// Without it the object would be less safe, or lose data, or do something else.
    Refused(&'static str),
}

/// Fields that hold a number or a text, as one likes.
const NUMBERS_OR_TEXTS: [(&str, &str); 13] = [
    ("HpaScalingRules", "tolerance"),
    ("NetworkPolicyPort", "port"),
    ("HttpGetAction", "port"),
    ("MetricTarget", "averageValue"),
    ("MetricTarget", "value"),
    ("PodDisruptionBudgetSpec", "maxUnavailable"),
    ("PodDisruptionBudgetSpec", "minAvailable"),
    ("RollingUpdate", "maxSurge"),
    ("RollingUpdate", "maxUnavailable"),
    ("ServicePort", "targetPort"),
    ("StatefulSetRollingUpdate", "maxUnavailable"),
    ("StorageAmount", "storage"),
    ("TcpSocketAction", "port"),
];

pub(super) const NOT_YET: &str = "is not possible yet";
const NO_FILES: &str = "names files that are not in this cluster: they would be missing";
const NO_VOLUME: &str = "is a kind of volume that no provider has: its data would not be there";
const LESS_SAFE: &str = "cannot be kept, and the pod would be less safe without it";

/// By the message that the field would stand in.
const FATES: &[(&str, Fate, &[&str])] = &[
    ("ObjectMeta", Fate::Silent, &["creationTimestamp", "generation", "managedFields", "selfLink"]),
    ("OwnerReference", Fate::Silent, &["apiVersion"]),
    ("Namespace", Fate::Silent, &["spec"]),
    ("ServiceAccount", Fate::Ignored, &["secrets"]),
    (
        "PodSpec",
        Fate::Ignored,
        &[
            "evictionResponders",
            "os",
            "overhead",
            "readinessGates",
            "schedulerName",
            "schedulingGroup",
            "setHostnameAsFQDN",
        ],
    ),
    ("PodSpec", Fate::Refused(LESS_SAFE), &["runtimeClassName"]),
    (
        "PodSpec",
        Fate::Refused(NOT_YET),
        &["ephemeralContainers", "hostnameOverride", "resourceClaims", "schedulingGates"],
    ),
    (
        "NodeSelectorTerm",
        Fate::Refused("asks for fields of nodes: ask for labels, like kubernetes.io/hostname"),
        &["matchFields"],
    ),
    ("PodAffinityTerm", Fate::Ignored, &["matchLabelKeys"]),
    ("PodAffinityTerm", Fate::Refused(NOT_YET), &["mismatchLabelKeys"]),
    (
        "TopologySpreadConstraint",
        Fate::Ignored,
        &["matchLabelKeys", "nodeAffinityPolicy", "nodeTaintsPolicy"],
    ),
    ("EnvVarSource", Fate::Refused(NOT_YET), &["fileKeyRef"]),
    ("HttpGetAction", Fate::Refused(NOT_YET), &["protocol"]),
    ("GrpcAction", Fate::Refused(NOT_YET), &["mode"]),
    ("EmptyDirVolume", Fate::Refused(NOT_YET), &["mode"]),
    ("ConfigMapVolume", Fate::Refused(NOT_YET), &["defaultUser"]),
    ("DownwardApiFile", Fate::Refused(NOT_YET), &["user"]),
    ("DownwardApiVolume", Fate::Refused(NOT_YET), &["defaultUser"]),
    ("KeyToPath", Fate::Refused(NOT_YET), &["user"]),
    ("ProjectedVolume", Fate::Refused(NOT_YET), &["defaultUser"]),
    ("SecretVolume", Fate::Refused(NOT_YET), &["defaultUser"]),
    ("ServiceAccountTokenProjection", Fate::Refused(NOT_YET), &["user"]),
    ("Container", Fate::Ignored, &["resizePolicy", "restartPolicyRules"]),
    ("Container", Fate::Refused(NO_VOLUME), &["volumeDevices"]),
    ("VolumeMount", Fate::Refused(LESS_SAFE), &["bindMountOptions", "recursiveReadOnly"]),
    ("Resources", Fate::Refused(NOT_YET), &["claims"]),
    ("SecurityContext", Fate::Ignored, &["windowsOptions"]),
    ("SecurityContext", Fate::Refused(LESS_SAFE), &["seLinuxOptions"]),
    (
        "PodSecurityContext",
        Fate::Ignored,
        &["seLinuxChangePolicy", "supplementalGroupsPolicy", "windowsOptions"],
    ),
    ("PodSecurityContext", Fate::Refused(LESS_SAFE), &["seLinuxOptions"]),
    (
        "Volume",
        Fate::Refused(NO_VOLUME),
        &[
            "awsElasticBlockStore",
            "azureDisk",
            "azureFile",
            "cephfs",
            "cinder",
            "csi",
            "ephemeral",
            "fc",
            "flexVolume",
            "flocker",
            "gcePersistentDisk",
            "gitRepo",
            "glusterfs",
            "image",
            "iscsi",
            "nfs",
            "photonPersistentDisk",
            "portworxVolume",
            "quobyte",
            "rbd",
            "scaleIO",
            "storageos",
            "vsphereVolume",
        ],
    ),
    ("VolumeProjection", Fate::Refused(NOT_YET), &["clusterTrustBundle", "podCertificate"]),
    ("PersistentVolumeClaimSpec", Fate::Ignored, &["selector", "volumeAttributesClassName"]),
    (
        "PersistentVolumeClaimSpec",
        Fate::Refused(NO_FILES),
        &["dataSource", "dataSourceRef", "volumeName"],
    ),
    ("StorageClass", Fate::Ignored, &["allowedTopologies", "mountOptions"]),
    ("IngressBackend", Fate::Ignored, &["resource"]),
    (
        "ServiceSpec",
        Fate::Ignored,
        &[
            "allocateLoadBalancerNodePorts",
            "externalIPs",
            "healthCheckNodePort",
            "loadBalancerClass",
            "loadBalancerIP",
            "trafficDistribution",
        ],
    ),
    // What they say follows from `clusterIP`.
    ("ServiceSpec", Fate::Silent, &["clusterIPs", "ipFamilies", "ipFamilyPolicy"]),
    (
        "ServiceSpec",
        Fate::Refused("is not possible: everybody would be let in"),
        &["loadBalancerSourceRanges"],
    ),
    ("JobSpec", Fate::Ignored, &["managedBy", "manualSelector", "scheduling", "successPolicy"]),
    ("JobSpec", Fate::Refused(NOT_YET), &["backoffLimitPerIndex", "maxFailedIndexes"]),
    (
        "ResourceQuotaSpec",
        Fate::Refused("is not possible yet: the quota would count all pods"),
        &["scopeSelector", "scopes"],
    ),
    (
        "LimitRangeItem",
        Fate::Refused("is not possible yet: more would be allowed"),
        &["maxLimitRequestRatio"],
    ),
];

/// What becomes of a field of a message; nothing is known of those that mean the same here, and of those that do not exist.
pub(super) fn fate(message: &str, name: &str) -> Option<Fate> {
    let named = |(of, _, names): &&(&str, Fate, &[&str])| *of == message && names.contains(&name);
    FATES.iter().find(named).map(|(_, fate, _)| *fate)
}

/// Those of a message that are none of ours, with what becomes of them.
pub(super) fn fates(message: &str) -> impl Iterator<Item = (&'static str, Fate)> {
    let of_message = FATES.iter().filter(move |(of, ..)| *of == message);
    of_message.flat_map(|(_, fate, names)| names.iter().map(|name| (*name, *fate)))
}

/// Whether a field holds a number or a text, as one likes.
pub(super) fn is_number_or_text(message: &str, name: &str) -> bool {
    NUMBERS_OR_TEXTS.contains(&(message, name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::released;

    /// Whoever builds one of them takes it out of the list.
    #[test]
    fn no_field_that_we_have_is_said_to_be_missing() {
        for (message, fate, names) in FATES.iter().filter(|(_, fate, _)| *fate != Fate::Silent) {
            for name in *names {
                assert_eq!(released::message_of(message, name), None, "{message}.{name}: {fate:?}");
            }
        }
    }
}
