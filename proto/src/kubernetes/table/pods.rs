//! The table rows for pods and their nested messages.

use serde_json::{Value, json};

use super::{NOT_YET, Row, row};

const UNSUPPORTED_VOLUME: &str = "is not a supported volume type: its data would be missing";
const UNSUPPORTED_SECURITY_FIELD: &str =
    "is not supported, and the pod would be less secure without it";
const OPTIONAL: &[&str] = &["optional"];
/// The default file mode, 0644 in octal.
const FILE_MODE: u32 = 420;

const VOLUME_SOURCES: [&str; 22] = [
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
    "iscsi",
    "nfs",
    "photonPersistentDisk",
    "portworxVolume",
    "quobyte",
    "rbd",
    "scaleIO",
    "storageos",
    "vsphereVolume",
];

pub(super) fn rows() -> Vec<Row> {
    [spec(), placement(), containers(), volumes(), status()].into_iter().flatten().collect()
}

fn windows_options() -> Value {
    json!({"gmsaCredentialSpec": "string", "gmsaCredentialSpecName": "string",
           "hostProcess": "boolean", "runAsUserName": "string"})
}

fn se_linux_options() -> Value {
    json!({"seLinuxOptions": {"level": "string", "role": "string", "type": "string", "user": "string"}})
}

fn spec() -> Vec<Row> {
    vec![
        row("Pod").defaults(json!({"status": {}})),
        row("PodSpec")
            .own(&[
                "artifact",
                "expiry",
                "hibernation",
                "idle",
                "queue",
                "candidateClasses",
                "execEnv",
                "imageKeys",
                "isolation",
                "keepFilesOnRestart",
                "moveRequest",
                "network",
                "onPartition",
                "recovery",
                "region",
                "restartLimit",
                "runState",
                "runtimeClass",
                "runtimeHandler",
                "sandboxClass",
                "security",
                "ttlSecondsAfterFinished",
                "virtualMachine",
            ])
            .internal(&["countsInitContainers"])
            .aliases(&[("serviceAccount", "serviceAccountName")])
            .keeps_zero(&["shareProcessNamespace"])
            .ignored(json!({
                "evictionResponders": "any", "os": {"name": "string"},
                "readinessGates": [{"conditionType": "string"}],
                "schedulingGroup": "any", "setHostnameAsFQDN": "boolean",
            }))
            .refused(
                NOT_YET,
                json!({"hostnameOverride": "string",
                       "resourceClaims": ["any"]}),
            )
            .defaults(json!({"containers": [], "schedulerName": "default-scheduler", "securityContext": {}})),
        row("PodSecurityContext")
            .ignored(json!({"seLinuxChangePolicy": "string", "supplementalGroupsPolicy": "string",
                            "windowsOptions": windows_options()}))
            .refused(UNSUPPORTED_SECURITY_FIELD, se_linux_options()),
        row("DnsOption").keeps_zero(&["value"]),
        row("Sysctl").defaults(json!({"value": ""})),
    ]
}

fn placement() -> Vec<Row> {
    vec![
        row("NodeAffinity").internal(&["preferred", "required"]).types(json!({"nodeAffinity": {
            "preferredDuringSchedulingIgnoredDuringExecution": ["PreferredTerm"],
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": ["NodeSelectorTerm"]},
        }})),
        row("PodAffinity").renamed(&[
            ("preferredDuringSchedulingIgnoredDuringExecution", "preferred"),
            ("requiredDuringSchedulingIgnoredDuringExecution", "required"),
        ]),
        row("NodeSelectorTerm").refused(
            "is not supported: select nodes by label, such as kubernetes.io/hostname",
            json!({"matchFields": ["LabelRequirement"]}),
        ),
        row("PodAffinityTerm")
            .ignored(json!({"matchLabelKeys": ["string"]}))
            .refused(NOT_YET, json!({"mismatchLabelKeys": ["string"]})),
        row("TopologySpreadConstraint").ignored(json!({
            "matchLabelKeys": ["string"], "nodeAffinityPolicy": "string", "nodeTaintsPolicy": "string",
        })),
    ]
}

fn containers() -> Vec<Row> {
    vec![
        row("Container")
            .own(&["init", "rlimits", "wasm"])
            .ignored(json!({
                "resizePolicy": [{"resourceName": "string", "restartPolicy": "string"}],
                "restartPolicyRules": [{"action": "string", "exitCodes": {"operator": "string", "values": ["integer"]}}],
            }))
            .refused(UNSUPPORTED_VOLUME, json!({"volumeDevices": ["any"]}))
            .defaults(json!({"resources": {}})),
        row("Resources").refused(NOT_YET, json!({"claims": ["any"]})),
        row("ResourceList")
            .own(&["disk", "networkBandwidth"])
            .internal(&["extended"])
            .renamed(&[("ephemeral-storage", "ephemeralStorage"), ("nvidia.com/gpu", "gpu")])
            .aliases(&[("amd.com/gpu", "gpu")])
            .types(json!({"*": "quantity"})),
        row("SecurityContext")
            .own(&["runAsUserName"])
            .ignored(json!({"windowsOptions": windows_options()}))
            .refused(UNSUPPORTED_SECURITY_FIELD, se_linux_options()),
        row("EnvVarSource").refused(NOT_YET, json!({"fileKeyRef": "any"})),
        row("KeyReference").keeps_zero(OPTIONAL),
        row("ObjectNameReference").keeps_zero(OPTIONAL),
        row("FieldReference").defaults(json!({"apiVersion": "v1"})),
        row("ResourceFieldReference")
            .types(json!({"divisor": "quantity"}))
            .defaults(json!({"divisor": "0"})),
        row("Probe").own(&["startPeriodSeconds"]),
        row("HttpGetAction")
            .types(json!({"port": "intOrString"}))
            .refused(NOT_YET, json!({"protocol": "string"}))
            .defaults(json!({"path": "/", "scheme": "HTTP"})),
        row("HttpHeader").defaults(json!({"value": ""})),
        row("TcpSocketAction").types(json!({"port": "intOrString"})),
        row("GrpcAction").refused(NOT_YET, json!({"mode": "string"})).defaults(json!({"service": ""})),
        row("SleepAction").defaults(json!({"seconds": 0})),
        row("VolumeMount")
            .refused(UNSUPPORTED_SECURITY_FIELD, json!({"bindMountOptions": "any", "recursiveReadOnly": "string"})),
    ]
}

fn volumes() -> Vec<Row> {
    let file_volume_row = |message| {
        row(message)
            .refused(NOT_YET, json!({"defaultUser": "integer"}))
            .defaults(json!({"defaultMode": FILE_MODE}))
    };
    let user = || json!({"user": "integer"});
    vec![
        row("Volume").refused(
            UNSUPPORTED_VOLUME,
            VOLUME_SOURCES.map(|source| (source, "any")).into_iter().collect(),
        ),
        row("EmptyDirVolume")
            .own(&["mountOptions"])
            .types(json!({"sizeLimit": "quantity"}))
            .refused(NOT_YET, json!({"mode": "integer"})),
        row("HostPathVolume").defaults(json!({"type": ""})),
        file_volume_row("ConfigMapVolume").keeps_zero(OPTIONAL),
        file_volume_row("SecretVolume").keeps_zero(OPTIONAL),
        file_volume_row("DownwardApiVolume"),
        file_volume_row("ProjectedVolume"),
        row("DownwardApiFile").refused(NOT_YET, user()),
        row("KeyToPath").refused(NOT_YET, user()),
        row("VolumeProjection")
            .refused(NOT_YET, json!({"clusterTrustBundle": "any", "podCertificate": "any"})),
        row("ConfigMapProjection").keeps_zero(OPTIONAL),
        row("SecretProjection").keeps_zero(OPTIONAL),
        row("ServiceAccountTokenProjection")
            .refused(NOT_YET, user())
            .defaults(json!({"expirationSeconds": 3600})),
    ]
}

fn status() -> Vec<Row> {
    vec![
        row("PodStatus")
            .internal(&[
                "attempt",
                "class",
                "dataPlaneReadyAt",
                "filesResetAt",
                "imagesReadyAt",
                "infrastructureFailure",
                "lastMove",
                "networkReadyAt",
                "provider",
                "restoredFrom",
                "runtimeReadyAt",
                "sandboxId",
                "sandboxState",
                "sandboxUid",
                "scheduledAt",
                "startFailure",
            ])
            .renamed(&[("hostIP", "hostIp"), ("podIP", "podIp")])
            .derived(json!({"hostIPs": [{"ip": "string"}], "podIPs": [{"ip": "string"}]}))
            .defaults(json!({"phase": "Pending"})),
        row("ContainerStatus").internal(&["pid", "readinessFailure"]).derived(json!({"containerID": "string"})).defaults(json!({
            "image": "", "imageID": "", "lastState": {}, "ready": false, "restartCount": 0, "state": {},
        })),
        row("ContainerTerminated").defaults(json!({"exitCode": 0})),
    ]
}
