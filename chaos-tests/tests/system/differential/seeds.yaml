# Valid objects by collection. generated.py changes one value at a time.
/api/v1/namespaces: {metadata: {name: a, labels: {a: b}}}
/api/v1/namespaces/generated/configmaps:
  metadata: {name: a, labels: {a: b}, annotations: {a: b}, finalizers: [example.com/a]}
  data: {a: b}
  binaryData: {c: YQ==}
  immutable: true
/api/v1/namespaces/generated/secrets: {metadata: {generateName: a}, type: Opaque, data: {a: YQ==}, stringData: {b: c}}
/api/v1/namespaces/generated/serviceaccounts: {metadata: {name: a}, imagePullSecrets: [{name: a}], automountServiceAccountToken: true}
/api/v1/namespaces/generated/services:
  metadata: {name: a}
  spec:
    type: ClusterIP
    selector: {a: b}
    ports: [{name: a, port: 80, targetPort: www, protocol: TCP, appProtocol: http}]
    sessionAffinity: ClientIP
    sessionAffinityConfig: {clientIP: {timeoutSeconds: 5}}
/api/v1/namespaces/generated/endpoints:
  metadata: {name: a}
  subsets: [{addresses: [{ip: 192.0.2.9, hostname: a, nodeName: a}], ports: [{name: a, port: 80, protocol: TCP}]}]
/api/v1/namespaces/generated/events:
  metadata: {name: a}
  involvedObject: {apiVersion: example.com/v1, kind: Widget, name: a, namespace: generated, fieldPath: spec}
  reason: Synced
  message: done
  type: Normal
  count: 2
  source: {component: a, host: a}
/api/v1/namespaces/generated/persistentvolumeclaims:
  metadata: {name: a}
  spec: {accessModes: [ReadWriteOnce], storageClassName: a, resources: {requests: {storage: 1Gi}}}
/api/v1/namespaces/generated/resourcequotas: {metadata: {name: a}, spec: {hard: {pods: "5", requests.cpu: "2"}}}
/api/v1/namespaces/generated/limitranges: {metadata: {name: a}, spec: {limits: [{type: Container, max: {cpu: "2"}}]}}
/api/v1/namespaces/generated/pods:
  metadata: {name: a}
  spec:
    automountServiceAccountToken: false
    activeDeadlineSeconds: 5
    terminationGracePeriodSeconds: 5
    hostname: a
    nodeSelector: {a: b}
    imagePullSecrets: [{name: a}]
    hostAliases: [{ip: 192.0.2.9, hostnames: [a]}]
    dnsConfig: {nameservers: [192.0.2.9], searches: [a], options: [{name: ndots, value: "2"}]}
    securityContext: {runAsUser: 5, fsGroup: 5, supplementalGroups: [5], seccompProfile: {type: RuntimeDefault}}
    topologySpreadConstraints: [{maxSkew: 1, topologyKey: a, whenUnsatisfiable: DoNotSchedule, labelSelector: {matchLabels: {a: b}}}]
    affinity:
      nodeAffinity:
        preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {matchExpressions: [{key: a, operator: In, values: [b]}]}}]
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: a, labelSelector: {matchLabels: {a: b}}}]
    volumes:
      - {name: a, emptyDir: {sizeLimit: 1Gi}}
      - {name: b, configMap: {name: a, defaultMode: 256, items: [{key: a, path: a}]}}
      - {name: c, projected: {sources: [{secret: {name: a}}]}}
    containers:
      - name: a
        image: busybox
        command: [a]
        args: [a]
        workingDir: /a
        env: [{name: A, value: a}, {name: B, valueFrom: {secretKeyRef: {name: a, key: a}}}]
        envFrom: [{prefix: A, configMapRef: {name: a}}]
        ports: [{name: www, containerPort: 80, protocol: TCP}]
        resources: {requests: {cpu: 100m}, limits: {memory: 1Gi}}
        volumeMounts: [{name: a, mountPath: /a, subPath: a, readOnly: true}]
        readinessProbe: {httpGet: {path: /a, port: 80, httpHeaders: [{name: a, value: a}]}, periodSeconds: 5, failureThreshold: 5}
        lifecycle: {preStop: {exec: {command: [a]}}}
        securityContext: {capabilities: {drop: [ALL]}, readOnlyRootFilesystem: true}
/apis/apps/v1/namespaces/generated/deployments:
  metadata: {name: a}
  spec:
    replicas: 2
    minReadySeconds: 5
    revisionHistoryLimit: 5
    progressDeadlineSeconds: 60
    strategy: {type: RollingUpdate, rollingUpdate: {maxSurge: 25%, maxUnavailable: 1}}
    selector: {matchLabels: {a: b}}
    template: &template {metadata: {labels: {a: b}}, spec: {containers: [{name: a, image: busybox}]}}
/apis/apps/v1/namespaces/generated/statefulsets:
  metadata: {name: a}
  spec: {serviceName: a, updateStrategy: {rollingUpdate: {partition: 1}}, selector: {matchLabels: {a: b}}, template: *template}
/apis/apps/v1/namespaces/generated/daemonsets:
  metadata: {name: a}
  spec: {updateStrategy: {rollingUpdate: {maxUnavailable: 10%}}, selector: {matchLabels: {a: b}}, template: *template}
/apis/batch/v1/namespaces/generated/jobs:
  metadata: {name: a}
  spec:
    parallelism: 2
    completions: 2
    backoffLimit: 2
    activeDeadlineSeconds: 5
    ttlSecondsAfterFinished: 5
    template: &once {spec: {restartPolicy: Never, containers: [{name: a, image: busybox}]}}
/apis/batch/v1/namespaces/generated/cronjobs:
  metadata: {name: a}
  spec: {schedule: "* * * * *", startingDeadlineSeconds: 30, successfulJobsHistoryLimit: 2, jobTemplate: {spec: {template: *once}}}
/apis/autoscaling/v2/namespaces/generated/horizontalpodautoscalers:
  metadata: {name: a}
  spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}, minReplicas: 1, maxReplicas: 2}
/apis/policy/v1/namespaces/generated/poddisruptionbudgets: {metadata: {name: a}, spec: {minAvailable: 1, selector: {matchLabels: {a: b}}}}
/apis/coordination.k8s.io/v1/namespaces/generated/leases:
  metadata: {name: a}
  spec: {holderIdentity: a, leaseDurationSeconds: 15, leaseTransitions: 2, renewTime: "2026-01-01T00:00:00.123456Z"}
/apis/discovery.k8s.io/v1/namespaces/generated/endpointslices:
  metadata: {name: a}
  addressType: IPv4
  endpoints: [{addresses: [192.0.2.9], conditions: {ready: true}, hostname: a, hints: {forZones: [{name: a}]}}]
  ports: [{name: a, port: 80, protocol: TCP}]
/apis/events.k8s.io/v1/namespaces/generated/events:
  metadata: {name: a}
  regarding: {kind: Pod, name: a, namespace: generated}
  eventTime: "2026-01-01T00:00:00.123456Z"
  series: {count: 2, lastObservedTime: "2026-01-01T00:00:00.123456Z"}
  reportingController: example.com/a
  reportingInstance: a
  action: Sync
  reason: Synced
  note: done
  type: Normal
/apis/networking.k8s.io/v1/ingressclasses:
  metadata: {name: a}
  spec: {controller: example.com/a, parameters: {apiGroup: example.com, kind: Widget, name: a, scope: Namespace, namespace: a}}
/apis/networking.k8s.io/v1/namespaces/generated/ingresses:
  metadata: {name: a}
  spec:
    ingressClassName: a
    tls: [{hosts: [a.example.com], secretName: a}]
    rules: [{host: a.example.com, http: {paths: [{path: /a, pathType: ImplementationSpecific, backend: {service: {name: a, port: {number: 80}}}}]}}]
/apis/networking.k8s.io/v1/namespaces/generated/networkpolicies:
  metadata: {name: a}
  spec: {podSelector: {matchLabels: {a: b}}, ingress: [{from: [{ipBlock: {cidr: 192.0.2.0/24}}], ports: [{port: 80, protocol: TCP}]}]}
/apis/rbac.authorization.k8s.io/v1/clusterroles:
  metadata: {name: a}
  rules: [{apiGroups: [apps], resources: [deployments], resourceNames: [a], verbs: [get]}]
/apis/rbac.authorization.k8s.io/v1/namespaces/generated/rolebindings:
  metadata: {name: a}
  roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: a}
  subjects: [{kind: ServiceAccount, name: a, namespace: a}, {kind: User, name: a}]
/apis/scheduling.k8s.io/v1/priorityclasses: {metadata: {name: a}, value: 5, description: a}
/apis/storage.k8s.io/v1/storageclasses: {metadata: {name: a}, provisioner: example.com/a, reclaimPolicy: Retain, parameters: {a: b}}
