//! The table of kinds. Every match over all kinds is generated from it.

/// Passes the table to another macro. The rows are sorted by name, which is the order of keys in the registry.
///
/// | column | meaning |
/// |---|---|
/// | `plural`, `short` | its names in RBAC rules and on the command line |
/// | `scope` | `Namespace` or `Cluster` |
/// | `name` | the syntax of object names: `DnsLabel` for those that become host names or user names |
/// | `groups` | its API groups in Kubernetes, starting with the group used in manifests |
/// | `imported` | whether Kubernetes manifests of this kind can be imported |
/// | `status` | optional: the field that only the status subresource writes |
/// | `scale` | optional: the field of `spec` that the scale subresource writes |
/// | `selector` | optional: the field of `spec` that selects the pods that it owns |
/// | `template` | optional: the path to its pod template |
#[macro_export]
macro_rules! with_kinds {
    ($make:ident) => {
        $make! {
            /// Serves one version of an API group through a Service.
            ApiService {
                plural: "apiservices", short: [], scope: Cluster, name: DnsSubdomain,
                groups: ["apiregistration.k8s.io"], imported: true,
                status: status,
            }
            /// Rules that admission applies to writes.
            AdmissionPolicy {
                plural: "admissionpolicies", short: ["policy"], scope: Cluster, name: DnsLabel,
                groups: [], imported: false,
            }
            /// A checkpoint of a server's audit log.
            AuditHead {
                plural: "auditheads", short: [], scope: Cluster, name: DnsLabel,
                groups: [], imported: false,
            }
            /// Builds an image from a Dockerfile.
            Build {
                plural: "builds", short: [], scope: Namespace, name: DnsLabel,
                groups: [], imported: false,
                status: status, template: spec.template,
            }
            /// The cached result of a build step.
            BuildCacheEntry {
                plural: "buildcacheentries", short: ["buildcache"], scope: Namespace, name: DnsSubdomain,
                groups: [], imported: false,
            }
            /// A node's certificate request and its result.
            CertificateSigningRequest {
                plural: "certificatesigningrequests", short: ["csr"], scope: Cluster, name: DnsLabel,
                groups: ["certificates.k8s.io"], imported: false,
            }
            /// Permissions in every namespace.
            ClusterRole {
                plural: "clusterroles", short: [], scope: Cluster, name: PathSegment,
                groups: ["rbac.authorization.k8s.io"], imported: true,
            }
            /// Grants a [`Kind::ClusterRole`] to subjects in all namespaces.
            ClusterRoleBinding {
                plural: "clusterrolebindings", short: [], scope: Cluster, name: PathSegment,
                groups: ["rbac.authorization.k8s.io"], imported: true,
            }
            /// Key-value configuration data for pods.
            ConfigMap {
                plural: "configmaps", short: ["cm"], scope: Namespace, name: DnsSubdomain,
                groups: [""], imported: true,
            }
            /// The replicated state of the control plane itself.
            ControlPlane {
                plural: "controlplanes", short: ["cp"], scope: Cluster, name: DnsLabel,
                groups: [], imported: false,
            }
            /// A past or current pod template of a workload.
            ControllerRevision {
                plural: "controllerrevisions", short: [], scope: Namespace, name: DnsSubdomain,
                groups: ["apps"], imported: true,
                template: template,
            }
            /// Creates jobs on a schedule.
            CronJob {
                plural: "cronjobs", short: ["cj"], scope: Namespace, name: DnsLabel,
                groups: ["batch"], imported: true,
                status: status, template: spec.job_template.spec.template,
            }
            /// Runs one pod on each eligible node.
            DaemonSet {
                plural: "daemonsets", short: ["ds"], scope: Namespace, name: DnsLabel,
                groups: ["apps"], imported: true,
                status: status, selector: selector, template: spec.template,
            }
            /// Keeps pods of a template running, and replaces them when it changes.
            Deployment {
                plural: "deployments", short: ["deploy"], scope: Namespace, name: DnsLabel,
                groups: ["apps"], imported: true,
                status: status, scale: replicas, selector: selector, template: spec.template,
            }
            /// A part of the addresses of a service.
            EndpointSlice {
                plural: "endpointslices", short: [], scope: Namespace, name: DnsSubdomain,
                groups: ["discovery.k8s.io"], imported: true,
            }
            /// The addresses of a service.
            Endpoints {
                plural: "endpoints", short: ["ep"], scope: Namespace, name: DnsSubdomain,
                groups: [""], imported: true,
            }
            /// A report of something that happened to an object.
            Event {
                plural: "events", short: ["ev"], scope: Namespace, name: PathSegment,
                groups: ["", "events.k8s.io"], imported: true,
            }
            /// Scales a workload by its load.
            HorizontalPodAutoscaler {
                plural: "horizontalpodautoscalers", short: ["hpa"], scope: Namespace, name: DnsSubdomain,
                groups: ["autoscaling"], imported: true,
                status: status,
            }
            /// Where the index and the content of an image are stored.
            ImageIndex {
                plural: "imageindexes", short: [], scope: Cluster, name: DnsLabel,
                groups: [], imported: false,
            }
            /// An image name in a namespace.
            ImageTag {
                plural: "imagetags", short: [], scope: Namespace, name: DnsLabel,
                groups: [], imported: false,
            }
            /// Routes for HTTP requests from outside the cluster to services.
            Ingress {
                plural: "ingresses", short: ["ing"], scope: Namespace, name: DnsSubdomain,
                groups: ["networking.k8s.io"], imported: true,
                status: status,
            }
            /// Names the controller of the Ingresses of a class.
            IngressClass {
                plural: "ingressclasses", short: [], scope: Cluster, name: DnsSubdomain,
                groups: ["networking.k8s.io"], imported: true,
            }
            /// Runs pods of a template until enough have succeeded.
            Job {
                plural: "jobs", short: [], scope: Namespace, name: DnsLabel,
                groups: ["batch"], imported: true,
                status: status, template: spec.template,
            }
            /// A lock that expires unless its holder renews it.
            Lease {
                plural: "leases", short: [], scope: Namespace, name: DnsSubdomain,
                groups: ["coordination.k8s.io"], imported: true,
            }
            /// An HTTP endpoint that receives the life cycle events of pods.
            LifecycleWebhook {
                plural: "lifecyclewebhooks", short: [], scope: Namespace, name: DnsLabel,
                groups: [], imported: false,
                status: status,
            }
            /// Default and maximum resources for the pods of a namespace.
            LimitRange {
                plural: "limitranges", short: ["limits"], scope: Namespace, name: DnsSubdomain,
                groups: [""], imported: true,
            }
            /// Webhooks that may change or deny a write.
            MutatingWebhookConfiguration {
                plural: "mutatingwebhookconfigurations", short: [], scope: Cluster, name: DnsSubdomain,
                groups: ["admissionregistration.k8s.io"], imported: true,
            }
            /// A scope for names.
            Namespace {
                plural: "namespaces", short: ["ns"], scope: Cluster, name: DnsLabel,
                groups: [""], imported: true,
                status: status,
            }
            /// Limits the connections of the selected pods.
            NetworkPolicy {
                plural: "networkpolicies", short: ["netpol"], scope: Namespace, name: DnsSubdomain,
                groups: ["networking.k8s.io"], imported: true,
                status: status,
            }
            /// A machine that runs sandboxes.
            Node {
                plural: "nodes", short: ["no"], scope: Cluster, name: DnsLabel,
                groups: [""], imported: true,
                status: status,
            }
            /// Nodes that are added and removed on demand.
            NodeGroup {
                plural: "nodegroups", short: ["ng"], scope: Cluster, name: DnsLabel,
                groups: [], imported: false,
                status: status,
            }
            /// A volume that outlives pods.
            PersistentVolumeClaim {
                plural: "persistentvolumeclaims", short: ["pvc"], scope: Namespace, name: DnsSubdomain,
                groups: [""], imported: true,
                status: status,
            }
            /// The desired state of a sandbox.
            Pod {
                plural: "pods", short: ["po"], scope: Namespace, name: DnsLabel,
                groups: [""], imported: true,
                status: status,
            }
            /// Limits how many of the selected pods may be evicted at a time.
            PodDisruptionBudget {
                plural: "poddisruptionbudgets", short: ["pdb"], scope: Namespace, name: DnsSubdomain,
                groups: ["policy"], imported: true,
                status: status,
            }
            /// The saved state of a container, from which other pods start.
            PodSnapshot {
                plural: "podsnapshots", short: ["snapshot", "snapshots"], scope: Namespace, name: DnsLabel,
                groups: [], imported: false,
                status: status,
            }
            /// The priority of the pods that name it.
            PriorityClass {
                plural: "priorityclasses", short: ["pc"], scope: Cluster, name: DnsSubdomain,
                groups: ["scheduling.k8s.io"], imported: true,
            }
            /// Keeps a number of pods of one template running.
            ReplicaSet {
                plural: "replicasets", short: ["rs"], scope: Namespace, name: DnsLabel,
                groups: ["apps"], imported: true,
                status: status, scale: replicas, selector: selector, template: spec.template,
            }
            /// Limits on the total resources of a namespace.
            ResourceQuota {
                plural: "resourcequotas", short: ["quota"], scope: Namespace, name: DnsSubdomain,
                groups: [""], imported: true,
            }
            /// Revoked credentials.
            Revocation {
                plural: "revocations", short: [], scope: Cluster, name: DnsLabel,
                groups: [], imported: false,
            }
            /// Permissions in one namespace.
            Role {
                plural: "roles", short: [], scope: Namespace, name: PathSegment,
                groups: ["rbac.authorization.k8s.io"], imported: true,
            }
            /// Grants a role to subjects in one namespace.
            RoleBinding {
                plural: "rolebindings", short: [], scope: Namespace, name: PathSegment,
                groups: ["rbac.authorization.k8s.io"], imported: true,
            }
            /// Selects the provider of the pods that name it.
            RuntimeClass {
                plural: "runtimeclasses", short: [], scope: Cluster, name: DnsSubdomain,
                groups: ["node.k8s.io"], imported: true,
            }
            /// Keeps running pods ready to be claimed.
            SandboxPool {
                plural: "sandboxpools", short: ["pool", "pools"], scope: Namespace, name: DnsLabel,
                groups: [], imported: false,
                status: status, template: spec.template,
            }
            /// A key that wraps the keys of secrets.
            SealingKey {
                plural: "sealingkeys", short: [], scope: Cluster, name: DnsLabel,
                groups: [], imported: false,
            }
            /// Sensitive values, encrypted at rest.
            Secret {
                plural: "secrets", short: [], scope: Namespace, name: DnsSubdomain,
                groups: [""], imported: true,
            }
            /// A stable name and address for a set of pods.
            Service {
                plural: "services", short: ["svc"], scope: Namespace, name: DnsLabel,
                groups: [""], imported: true,
                status: status,
            }
            /// An identity for processes that run in pods.
            ServiceAccount {
                plural: "serviceaccounts", short: ["sa"], scope: Namespace, name: DnsSubdomain,
                groups: [""], imported: true,
            }
            /// A key that signs tokens.
            SigningKey {
                plural: "signingkeys", short: [], scope: Cluster, name: DnsLabel,
                groups: [], imported: false,
            }
            /// Runs pods with stable names and their own storage.
            StatefulSet {
                plural: "statefulsets", short: ["sts"], scope: Namespace, name: DnsLabel,
                groups: ["apps"], imported: true,
                status: status, scale: replicas, selector: selector, template: spec.template,
            }
            /// Decides what happens to the files of the claims that name it.
            StorageClass {
                plural: "storageclasses", short: ["sc"], scope: Cluster, name: DnsSubdomain,
                groups: ["storage.k8s.io"], imported: true,
            }
            /// An incremental copy of a claim, or of a pod's own files.
            StorageSnapshot {
                plural: "storagesnapshots", short: [], scope: Namespace, name: DnsSubdomain,
                groups: [], imported: false,
                status: status,
            }
            /// The resources that namespaces consumed in an hour or a day.
            UsageRecord {
                plural: "usagerecords", short: [], scope: Cluster, name: DnsLabel,
                groups: [], imported: false,
            }
            /// CEL rules for the Kubernetes form of objects.
            ValidatingAdmissionPolicy {
                plural: "validatingadmissionpolicies", short: [], scope: Cluster, name: DnsSubdomain,
                groups: ["admissionregistration.k8s.io"], imported: true,
            }
            /// Puts a [`Kind::ValidatingAdmissionPolicy`] into effect.
            ValidatingAdmissionPolicyBinding {
                plural: "validatingadmissionpolicybindings", short: [], scope: Cluster, name: DnsSubdomain,
                groups: ["admissionregistration.k8s.io"], imported: true,
            }
            /// Webhooks that may deny a write.
            ValidatingWebhookConfiguration {
                plural: "validatingwebhookconfigurations", short: [], scope: Cluster, name: DnsSubdomain,
                groups: ["admissionregistration.k8s.io"], imported: true,
            }
        }
    };
}
