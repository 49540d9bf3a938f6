# The inputs of walk.py that the OpenAPI document does not provide. $NAME is the name of the object, $UID the UID of its namespace.

# Objects that others refer to.
fixtures:
  - [/api/v1/namespaces/walk/serviceaccounts, {metadata: {name: a}}]
  - [/apis/scheduling.k8s.io/v1/priorityclasses, {metadata: {name: a}, value: 1, preemptionPolicy: Never}]
  - [/apis/node.k8s.io/v1/runtimeclasses, {metadata: {name: a}, handler: runc}]
  - [/apis/storage.k8s.io/v1/storageclasses, {metadata: {name: a}, provisioner: example.com/a}]

# Fields that the server sets, that it never returns, or that have tests of their own.
skipped: [ObjectMeta.creationTimestamp, ObjectMeta.deletionGracePeriodSeconds, ObjectMeta.deletionTimestamp, ObjectMeta.generation,
  ObjectMeta.managedFields, ObjectMeta.resourceVersion, ObjectMeta.selfLink, ObjectMeta.uid, PersistentVolumeClaim.apiVersion,
  PersistentVolumeClaim.kind, PersistentVolumeClaim.status, Secret.stringData, PodSpec.ephemeralContainers,
  CustomResourceValidation.openAPIV3Schema]

# These fields are updated in a pod that is bound to a node. For all others, the node is cordoned.
mutableInPods: [activeDeadlineSeconds, image, tolerations, tolerationSeconds]

# Values of types. Each is also a base in which the type's fields are set, so {} lets a union take any member.
# A type that is not listed gets its required fields.
types:
  Quantity: ["1", 500m]
  IntOrString: [1, 2, 50%, 0]
  Time: ["2026-01-01T00:00:00Z", "2026-01-02T00:00:00Z"]
  MicroTime: ["2026-01-01T00:00:00.123456Z", "2026-01-02T00:00:00.123456Z"]
  ObjectMeta: [{labels: {a: a}}]
  OwnerReference: [{apiVersion: v1, kind: Namespace, name: walk, uid: $UID}]
  ObjectReference: [{kind: Pod, name: a, namespace: walk}]
  LocalObjectReference: &name [{name: a}]
  LabelSelector: [&selector {matchLabels: {a: a}}, {}]
  LabelSelectorRequirement: [{key: a, operator: In, values: [a]}, {key: a, operator: Exists}]
  NodeSelectorRequirement: [{key: a, operator: In, values: ["1"]}, {key: a, operator: Exists}]
  NodeSelectorTerm: [{matchExpressions: [{key: a, operator: Exists}]}, {}]
  Affinity: [{nodeAffinity: {}}]
  PodAffinityTerm: [{topologyKey: a, labelSelector: {matchLabels: {c: c}}}, {topologyKey: a}]
  TopologySpreadConstraint: [{maxSkew: 1, topologyKey: a, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {c: c}}}]
  Toleration: [{key: a, effect: NoExecute}, {operator: Exists, effect: NoExecute}]
  Container: [&container {name: main, image: localhost/busybox}]
  EnvVarSource: [{fieldRef: {fieldPath: metadata.name}}, {}]
  EnvFromSource: [{configMapRef: {name: a}}, {}]
  ConfigMapEnvSource: *name
  SecretEnvSource: *name
  ConfigMapProjection: *name
  SecretProjection: *name
  ConfigMapVolumeSource: *name
  ConfigMapKeySelector: &key [{name: a, key: a}]
  SecretKeySelector: *key
  SecretVolumeSource: [{secretName: a}]
  ResourceFieldSelector: [{resource: limits.memory, containerName: main}]
  DownwardAPIVolumeFile: [{path: a, fieldRef: {fieldPath: metadata.name}}, {path: a}]
  VolumeProjection: [{secret: {name: a}}, {}]
  VolumeMount: [{name: a, mountPath: /a, readOnly: true}]
  Probe: &handler [{exec: {command: [a]}}, {}]
  LifecycleHandler: *handler
  ExecAction: [{command: [a]}]
  SecurityContext: [{runAsUser: 1}, {runAsUser: 0, runAsNonRoot: true}, {allowPrivilegeEscalation: false, capabilities: {add: [SYS_ADMIN]}}]
  SeccompProfile: &profile [{type: Unconfined}, {type: RuntimeDefault}, {type: Localhost, localhostProfile: a}]
  AppArmorProfile: *profile
  SELinuxOptions: [{type: spc_t}, {}]
  WindowsSecurityContextOptions: [{runAsUserName: a}]
  PodDNSConfigOption: [{name: ndots}]
  PodResourceClaim: [{name: a, resourceClaimName: a}]
  AzureDiskVolumeSource: [{diskName: a, diskURI: "https://example.com/a"}]
  EphemeralVolumeSource: [{volumeClaimTemplate: {spec: &claim {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}]
  FCVolumeSource: [{wwids: [a]}]
  FlockerVolumeSource: [{datasetName: a}]
  ImageVolumeSource: [{reference: localhost/busybox}]
  ISCSIVolumeSource: [{targetPortal: a, iqn: "iqn.2001-04.com.example:a", lun: 1}]
  NFSVolumeSource: [{server: a, path: /a}]
  QuobyteVolumeSource: [{registry: "a:1", volume: a}]
  ScaleIOVolumeSource: [{gateway: a, system: a, volumeName: a, secretRef: {name: a}}]
  StorageOSVolumeSource: [{volumeName: a}]
  PodSpec:
    - &pod {automountServiceAccountToken: false, containers: [*container]}
    - &once {<<: *pod, restartPolicy: Never}
    - &full {<<: *pod, volumes: [{name: a, persistentVolumeClaim: {claimName: a}}], dnsConfig: {nameservers: [192.0.2.9]}, priorityClassName: a}
    - {<<: *full, restartPolicy: Never}
    - {<<: *pod, volumes: [{name: a, hostPath: {path: /a}}], containers: [{<<: *container, securityContext: {privileged: true}}]}
    - {<<: *pod, hostUsers: false, os: {name: linux}}
  PodTemplateSpec: [&template {metadata: {labels: {a: a}}, spec: *pod}, &jobTemplate {metadata: {labels: {a: a}}, spec: *once}]
  ReplicaSetSpec: [{selector: *selector, template: *template}]
  DaemonSetUpdateStrategy: [{type: RollingUpdate}, {rollingUpdate: {maxSurge: 1, maxUnavailable: 0}}]
  JobSpec:
    - &job {template: *jobTemplate}
    - {<<: *job, completionMode: Indexed, completions: 2, parallelism: 2}
    - {<<: *job, manualSelector: true, selector: *selector}
    - {<<: *job, completionMode: Indexed, completions: 2, backoffLimitPerIndex: 1, maxFailedIndexes: 1}
  JobTemplateSpec: [{spec: *job}]
  PodFailurePolicyRule: [{action: Ignore, onExitCodes: {operator: In, values: [1]}}, {action: Ignore}]
  SuccessPolicyRule: [{succeededCount: 1}]
  PersistentVolumeClaim: [{metadata: {name: $NAME}, spec: *claim}]
  PersistentVolumeClaimSpec: [*claim]
  VolumeResourceRequirements: [{requests: {storage: 1Gi}}]
  TypedLocalObjectReference: &source [{kind: PersistentVolumeClaim, name: a}, {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: a}]
  TypedObjectReference: *source
  ServiceSpec:
    - &service {ports: [{port: 80}]}
    - {<<: *service, type: LoadBalancer, externalTrafficPolicy: Local}
    - {<<: *service, sessionAffinity: ClientIP}
    - {<<: *service, clusterIP: None}
    - {type: ExternalName, externalName: example.com}
  EndpointSubset: [{addresses: [{ip: 192.0.2.9}]}]
  EndpointPort: [{port: 80}]
  EventSeries: [{count: 2, lastObservedTime: "2026-01-01T00:00:00.123456Z"}]
  IngressBackend: [&backend {service: {name: a, port: {number: 80}}}, {}]
  IngressSpec: [{defaultBackend: *backend}]
  IngressServiceBackend: [{name: a, port: {number: 80}}]
  ServiceBackendPort: [{number: 80}, {}]
  HTTPIngressPath: [{path: /a, pathType: Prefix, backend: *backend}]
  IngressClassSpec: [{controller: example.com/a}]
  IngressClassParametersReference: [{kind: Widget, name: a}, {kind: Widget, name: a, scope: Namespace, namespace: a}]
  NetworkPolicyPeer: [{podSelector: *selector}, {}]
  NetworkPolicyPort: [{port: 1}, {}]
  LimitRangeItem:
    - {type: Container}
    - {type: Pod, max: {cpu: "2"}}
    - {type: PersistentVolumeClaim, min: {storage: 1Gi}, max: {storage: 2Gi}}
  ResourceQuotaSpec: [{hard: {pods: "100"}}, {}]
  ScopeSelector: [{matchExpressions: [{scopeName: PriorityClass, operator: In, values: [a]}]}]
  NodeConfigSource: [{configMap: {name: a, namespace: a, kubeletConfigKey: a}}]
  CrossVersionObjectReference: [{apiVersion: apps/v1, kind: Deployment, name: a}]
  MetricTarget: [&target {type: AverageValue, averageValue: "1"}, {type: Utilization, averageUtilization: 50}, {type: Value, value: "1"}]
  MetricSpec:
    - {type: Resource, resource: {name: cpu, target: *target}}
    - {type: ContainerResource, containerResource: {name: cpu, container: a, target: *target}}
    - {type: Pods, pods: &metric {metric: {name: a}, target: *target}}
    - {type: External, external: *metric}
    - {type: Object, object: {<<: *metric, describedObject: {kind: Service, name: a}}}
  PolicyRule: [{apiGroups: [""], resources: [pods], verbs: [get]}, {nonResourceURLs: [/a], verbs: [get]}]
  AggregationRule: [{clusterRoleSelectors: [*selector]}]
  RoleRef: [{kind: ClusterRole, name: a}]
  Subject: [{kind: User, name: a}, {kind: ServiceAccount, name: a, namespace: a}]
  TopologySelectorTerm: [{matchLabelExpressions: [{key: a, values: [a]}]}]
  WebhookClientConfig: [&client {service: {name: a, namespace: walk}}, {}]
  ServiceReference: [{name: a, namespace: walk}]
  # No rule matches a request of the walk.
  RuleWithOperations: &rules [{apiGroups: [example.com], apiVersions: [v1], resources: [widgets], operations: [CREATE]}]
  NamedRuleWithOperations: *rules
  MatchResources: [{resourceRules: *rules}]
  ValidatingAdmissionPolicySpec: [{matchConstraints: {resourceRules: *rules}, validations: [{expression: "true"}]}]
  ValidatingAdmissionPolicyBindingSpec: [{policyName: a, validationActions: [Deny]}]
  ParamKind: [{apiVersion: v1, kind: ConfigMap}]
  ParamRef: [{name: a, parameterNotFoundAction: Deny}, {parameterNotFoundAction: Deny}]
  CustomResourceDefinitionNames: [&names {plural: widgets, kind: Widget}]
  CustomResourceValidation: [&schema {openAPIV3Schema: {type: object, properties: {a: {type: string}}}}]
  CustomResourceDefinitionVersion: [&version {name: v1, served: true, storage: true, schema: *schema}, {<<: *version, deprecated: true}]
  WebhookConversion: [&conversion {clientConfig: *client, conversionReviewVersions: [v1]}]
  CustomResourceConversion: [{strategy: None}, {strategy: Webhook, webhook: *conversion}]

# The objects from which the walk of a kind starts, where its required fields and its spec are not enough.
kinds:
  v1 Event: [{involvedObject: {kind: Pod, name: a, namespace: walk}}, {involvedObject: {kind: Pod, name: a, namespace: walk},
    reportingComponent: a, reportingInstance: a, action: a, reason: a}]
  Event: [{regarding: {kind: Pod, name: a, namespace: walk}, eventTime: "2026-01-01T00:00:00.123456Z", reportingController: a,
    reportingInstance: a, action: a, reason: a, type: Normal}]
  ControllerRevision: [{revision: 1, data: {spec: {template: *template}}}]
  EndpointSlice: [{addressType: IPv4}]
  Secret: [{}, {data: {tls.crt: YQ==, tls.key: YQ==, username: YQ==, ssh-privatekey: YQ==, .dockerconfigjson: e30=, .dockercfg: e30=}}]
  APIService: [{metadata: {name: v1.$NAME.example.com}, spec: {group: $NAME.example.com, version: v1, groupPriorityMinimum: 1,
    versionPriority: 1, service: {name: a, namespace: walk}}}]
  CustomResourceDefinition: [{metadata: {name: widgets.$NAME.example.com}, spec: {group: $NAME.example.com, names: *names,
    scope: Namespaced, versions: [*version]}}]

# Values of TYPE.FIELD, or of every field with a name: formats, enum values that the document omits, and values from real charts.
fields:
  ObjectMeta.name: [$NAME, $NAME.a]
  ObjectMeta.generateName: [a]
  ObjectMeta.namespace: [walk]
  OwnerReference.apiVersion: [v1]
  OwnerReference.kind: [Namespace, Widget]
  OwnerReference.name: [walk]
  uid: [$UID]
  finalizers: [[example.com/a]]
  apiVersion: [v1, apps/v1]
  apiGroup: [rbac.authorization.k8s.io]
  ObjectReference.kind: [Pod, Widget]
  TypedLocalObjectReference.kind: [PersistentVolumeClaim, VolumeSnapshot]
  TypedLocalObjectReference.apiGroup: [snapshot.storage.k8s.io]
  ObjectReference.namespace: [walk]
  LabelSelectorRequirement.operator: [In, NotIn, Exists, DoesNotExist]
  matchFields: [[{key: metadata.name, operator: In, values: [a]}]]
  initContainers: [[{name: init, image: localhost/busybox}], [{name: init, image: localhost/busybox, restartPolicy: Always}]]
  Container.image: [localhost/a, localhost/b]
  Container.restartPolicy: [Always]
  Container.env: [[{name: a}], [{name: a, value: a}, {name: a, value: b}], [{name: a, value: a}, {name: a, value: "$(a):b"}]]
  Container.ports: [[{containerPort: 1}], [{containerPort: 1, name: a}, {containerPort: 1, name: b}]]
  ContainerResizePolicy.resourceName: [cpu]
  ContainerResizePolicy.restartPolicy: [NotRequired]
  PodOS.name: [linux]
  schedulerName: [default-scheduler, a]
  serviceAccount: [a]
  serviceAccountName: [a]
  runtimeClassName: [a]
  priorityClassName: [a, system-cluster-critical]
  seLinuxChangePolicy: [Recursive]
  add: &capabilities [[NET_ADMIN], [CAP_CHOWN], [all]]
  drop: *capabilities
  Sysctl.name: [net.ipv4.ip_unprivileged_port_start, kernel.msgmax]
  Sysctl.value: ["1"]
  ObjectFieldSelector.fieldPath: [metadata.name, metadata.namespace, metadata.uid, "metadata.labels['a']", "metadata.annotations['a']",
    spec.nodeName, spec.serviceAccountName, status.hostIP, status.hostIPs, status.podIP, status.podIPs]
  ResourceFieldSelector.resource: [limits.cpu, limits.memory, limits.ephemeral-storage, requests.cpu, requests.memory, requests.ephemeral-storage]
  containerName: [main]
  divisor: ["1", 1Mi]
  ResourceRequirements.limits: &resources [{cpu: 500m}, {memory: 1Gi}, {ephemeral-storage: 1Gi}, {nvidia.com/gpu: "1"}, {example.com/a: "1"},
    {memory: 1Gi, hugepages-2Mi: 2Mi}]
  ResourceRequirements.requests: [{cpu: 500m}, {memory: 1Gi}, {ephemeral-storage: 1Gi}, {cpu: "0"}]
  PodSpec.overhead: &overhead [{cpu: 500m}, {memory: 1Gi}]
  podFixed: *overhead
  default: *resources
  defaultRequest: *resources
  max: *resources
  min: *resources
  maxLimitRequestRatio: [{cpu: "2"}, {memory: 1500m}, {ephemeral-storage: "2"}]
  LimitRangeItem.type: [Container, Pod, PersistentVolumeClaim, example.com/a]
  hard: [{cpu: "1"}, {memory: 1Gi}, {limits.cpu: "1"}, {requests.ephemeral-storage: 1Gi}, {requests.storage: 1Gi}, {requests.nvidia.com/gpu: "1"},
    {requests.example.com/a: "1"}, {services: "1"}, {services.nodeports: "1"}, {secrets: "1"}, {resourcequotas: "9"}, {count/jobs.batch: "1"},
    {a.storageclass.storage.k8s.io/requests.storage: 1Gi}]
  VolumeResourceRequirements.limits: &storage [{storage: 1Gi}, {storage: 2Gi}]
  VolumeResourceRequirements.requests: *storage
  sizeLimit: [1Gi, "0"]
  medium: [Memory, HugePages]
  recursiveReadOnly: [Disabled, IfPossible, Enabled]
  expirationSeconds: [600, 86400]
  terminationGracePeriodSeconds: [1, 0, 4800]
  workingDir: &paths [/a, a]
  mountPath: *paths
  devicePath: [/a]
  terminationMessagePath: *paths
  HostPathVolumeSource.path: *paths
  HTTPGetAction.path: *paths
  HTTPIngressPath.path: [/a, "/a(/|$)(.*)"]
  ServiceReference.path: [/a]
  HTTPGetAction.port: &ports [80, www]
  TCPSocketAction.port: *ports
  NetworkPolicyPort.port: *ports
  targetPort: *ports
  ip: &addresses [192.0.2.9, "2001:db8::9"]
  hostIP: *addresses
  loadBalancerIP: *addresses
  nameservers: &addressList [[192.0.2.9]]
  externalIPs: *addressList
  Endpoint.addresses: *addressList
  searches: [[example.com], [example.com.], [.], [_a.example.com]]
  cidr: [192.0.2.0/24, "::/0"]
  except: [[192.0.2.0/25]]
  podCIDR: [192.0.2.0/24]
  podCIDRs: [[192.0.2.0/24]]
  loadBalancerSourceRanges: [[192.0.2.0/24], [0.0.0.0/0]]
  clusterIP: [None]
  clusterIPs: [[None]]
  nodePort: [30001, 30002]
  healthCheckNodePort: [30003]
  trafficDistribution: [PreferClose]
  IngressRule.host: [example.com, "*.example.com"]
  IngressClassSpec.controller: [example.com/a]
  IngressClassParametersReference.scope: [Cluster, Namespace]
  maxSurge: [1, 50%, 200%, 0]
  schedule: ["0 0 1 1 *", "@yearly", "0 0 ? JAN MON", "@every 24h"]
  timeZone: [Etc/UTC, Europe/Berlin]
  managedBy: [example.com/a, kubernetes.io/job-controller]
  PodFailurePolicyOnPodConditionsPattern.status: ["True", "False", Unknown]
  ControllerRevision.data: [{spec: {template: *template}}, {a: a}]
  whenDeleted: [Retain, Delete]
  whenScaled: [Retain, Delete]
  reinvocationPolicy: [Never, IfNeeded]
  ServiceAccount.secrets: [[{name: a}]]
  PersistentVolumeClaim.metadata: [{name: $NAME}]
  readinessProbe: [{exec: {command: [a]}}, {exec: {command: [a]}, successThreshold: 2}]
  maxReplicas: [2, 3]
  MetricSpec.type: [Resource, ContainerResource, Pods, External, Object]
  MetricTarget.type: [AverageValue, Utilization, Value]
  ResourceMetricSource.name: [cpu, memory]
  ContainerResourceMetricSource.name: [cpu, memory]
  HPAScalingPolicy.type: [Pods, Percent]
  selectPolicy: [Max, Min, Disabled]
  Event.type: [Normal, Warning]
  Secret.type: [Opaque, kubernetes.io/tls, kubernetes.io/basic-auth, kubernetes.io/ssh-auth, kubernetes.io/dockerconfigjson,
    kubernetes.io/dockercfg, helm.sh/release.v1]
  handler: [runc, a]
  PolicyRule.apiGroups: [[""], ["*"], [example.com]]
  PolicyRule.resources: [[pods], [pods/log], ["*"], ["*/scale"], [persistentvolumes]]
  PolicyRule.resourceNames: [[a], [""]]
  verbs: [[get], ["*"], [use], [deleteCollection], [request-serviceaccounts-token-audience]]
  nonResourceURLs: [[/a], [/a/*], ["*"], [/a/*/b]]
  RoleRef.kind: [ClusterRole, Role]
  Subject.kind: [User, Group, ServiceAccount]
  MutatingWebhook.name: [a.example.com]
  ValidatingWebhook.name: [a.example.com]
  admissionReviewVersions: &reviews [[v1], [v1beta1, v1], [v1beta1]]
  conversionReviewVersions: *reviews
  url: ["https://127.0.0.1/a"]
  CustomResourceDefinitionSpec.scope: [Namespaced, Cluster]
  scope: [Cluster, Namespaced, "*"]
  expression: ["true"]
  messageExpression: ["'a'"]
  valueExpression: ["'a'"]
  Validation.reason: [Forbidden, Invalid, RequestEntityTooLarge]
  parameterNotFoundAction: [Allow, Deny]
  group: [$NAME.example.com]
  version: [v1]
  plural: [widgets]
  jsonPath: [.a]
  specReplicasPath: [.spec.a]
  statusReplicasPath: [.status.a]
  labelSelectorPath: [.status.b]
  CustomResourceColumnDefinition.type: [string, integer, number, boolean, date]
  CustomResourceColumnDefinition.format: [byte]
  CustomResourceConversion.strategy: [None, Webhook]
