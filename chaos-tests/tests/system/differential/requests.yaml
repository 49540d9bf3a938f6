# Requests that go to Boss and to kube-apiserver, in order, and the differences between their answers that are accepted.
volatile: [continue, creationTimestamp, deletionTimestamp, expirationTimestamp, resourceVersion, time, token, uid]
accepted:
  # Objects
  - paths: [.body.metadata.managedFields, ".body.items[].metadata.managedFields", ".body[].object.metadata.managedFields"]
    reason: Boss tracks field owners from a create that names a field manager or from the first apply, and not in reviews and tokens.
  - paths: [".body.items[].apiVersion", ".body.items[].kind"]
    reason: Items of lists keep their apiVersion and kind, as those of custom resources do.
  - request: kind
    paths: [.body.spec.template.spec.serviceAccount, .body.spec.jobTemplate.spec.template.spec.serviceAccount]
    reason: The default service account is filled into the template, where Kubernetes fills it into each pod.
  - {request: kind Pod, paths: [.body.spec.tolerations], reason: Boss's delay before it evicts the pods of a lost node is no toleration.}
  - {request: resize, paths: [.body.spec.tolerations, .body.status], reason: "As for any pod; and only Boss runs its scheduler here."}
  - {request: refused resize, paths: [.body.details.causes, .body.message], reason: Boss states the first broken rule in its own words.}
  - {request: kind PersistentVolumeClaim, paths: [.body.metadata.finalizers], reason: Boss protects a claim that is in use without a finalizer.}
  - {request: kind DaemonSet, paths: [.body.metadata.annotations], reason: Boss has no deprecated annotation for the template's generation.}
  - request: kind Deployment after
    paths: [.body.metadata.annotations, .body.status]
    reason: Boss runs its controllers here, and Kubernetes does not.
  - {request: token, paths: [.body.metadata.uid], reason: Boss does not show the account's uid to a caller who may only get its tokens.}
  - request: delete a collection
    paths: [".body.items[].data", ".body.items[].metadata.creationTimestamp", ".body.items[].metadata.labels", ".body.items[].metadata.resourceVersion", .body.metadata.resourceVersion]
    reason: The permission to delete does not include reading, so the items have only name, namespace and uid.

  # Errors. Their codes, reasons and blamed fields are compared.
  - {request: error for a failed test, paths: [.body.details, .body.message], reason: Boss says which operation of the patch failed.}
  - {request: error for a failed precondition, paths: [.body.details.kind, .body.message], reason: Boss words it like every other conflict.}
  - {request: error for a broken resourceVersion, paths: [.code, ".body[]"], reason: Kubernetes answers this bad request with 500.}
  - {request: error for a wrong method, paths: [.body.details], reason: Boss leaves empty details out.}
  - {request: error for an unknown format, paths: [.body.details, .body.message], reason: Boss offers only JSON.}
  - {request: error for an unknown resource, paths: [.body.details, .body.message], reason: Boss adds what it does not serve.}
  - {request: error for a wrong token, paths: [.body.message], reason: Boss adds what is wrong with the token.}
  - {request: error for an i, paths: [".body.details.causes[].message", .body.message], reason: Boss states its validation rules in its own words.}
  - {request: error for another, paths: [.body.message], reason: Boss names the mismatch in its own words.}
  - {request: error for a wrong type, paths: [.body.message], reason: Kubernetes quotes Go's JSON decoder.}
  - {request: error for broken JSON, paths: [.body.message], reason: Boss gives the line and the column.}
  - {request: error for a broken, paths: [.body.message], reason: The parsers of selectors and continue tokens differ.}
  - {request: error for an unknown field selector, paths: [.body.message], reason: Boss lists the possible fields.}
requests:

  # Creating and reading
  - name: namespace
    send: POST /api/v1/namespaces
    body: {apiVersion: v1, kind: Namespace, metadata: {name: shop}}
  - name: create
    send: POST /api/v1/namespaces/shop/configmaps
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: first, labels: {tier: web}}, data: {color: red}}
  - name: create another
    send: POST /api/v1/namespaces/shop/configmaps
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: second, labels: {tier: db}}, data: {color: red}}
  - name: create as YAML
    send: POST /api/v1/namespaces/shop/configmaps
    headers: {content-type: application/yaml}
    body: "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: third}\n"
  - name: get
    send: GET /api/v1/namespaces/shop/configmaps/first
  - name: get metadata
    send: GET /api/v1/namespaces/shop/configmaps/first
    headers: {accept: "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1"}
  - name: list by label
    send: GET /api/v1/namespaces/shop/configmaps?labelSelector=tier%20in%20(web,db)
  - name: list by name
    send: GET /api/v1/namespaces/shop/configmaps?fieldSelector=metadata.name%3Dsecond
  - name: list a page
    send: GET /api/v1/namespaces/shop/configmaps?limit=1&labelSelector=tier
  - name: list nothing
    send: GET /api/v1/namespaces/shop/pods
  - name: dry run
    send: POST /api/v1/namespaces/shop/configmaps?dryRun=All
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: dry}, data: {color: red}}
  - name: dry run stored nothing
    send: GET /api/v1/namespaces/shop/configmaps/dry

  # Updates and patches
  - name: read before update
    send: GET /api/v1/namespaces/shop/configmaps/first
  - name: update
    send: PUT /api/v1/namespaces/shop/configmaps/first
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: first, resourceVersion: "$VERSION"}, data: {color: blue}}
  - name: error for a stale version
    send: PUT /api/v1/namespaces/shop/configmaps/first
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: first, resourceVersion: "1"}, data: {color: red}}
  - name: merge patch
    send: PATCH /api/v1/namespaces/shop/configmaps/first
    headers: {content-type: application/merge-patch+json}
    body: {data: {color: null, size: large}}
  - name: JSON patch
    send: PATCH /api/v1/namespaces/shop/configmaps/first
    headers: {content-type: application/json-patch+json}
    body: [{op: add, path: /data/shape, value: round}]
  - name: error for a failed test
    send: PATCH /api/v1/namespaces/shop/configmaps/first
    headers: {content-type: application/json-patch+json}
    body: [{op: test, path: /data/shape, value: square}]
  - name: apply
    send: PATCH /api/v1/namespaces/shop/configmaps/applied?fieldManager=one
    headers: {content-type: application/apply-patch+yaml}
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {color: red}}
  - name: error for a field conflict
    send: PATCH /api/v1/namespaces/shop/configmaps/applied?fieldManager=two
    headers: {content-type: application/apply-patch+yaml}
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {color: green}}
  - name: apply with force
    send: PATCH /api/v1/namespaces/shop/configmaps/applied?fieldManager=two&force=true
    headers: {content-type: application/apply-patch+yaml}
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {color: green}}
  - name: error for an apply without a manager
    send: PATCH /api/v1/namespaces/shop/configmaps/applied
    headers: {content-type: application/apply-patch+yaml}
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {color: red}}

  # Watches
  - name: revision for a watch
    send: GET /api/v1/namespaces/shop/configmaps?labelSelector=watched
  - name: watch with existing objects
    send: GET /api/v1/namespaces/shop/configmaps?watch=true&timeoutSeconds=1&fieldSelector=metadata.name%3Dsecond
  - name: watch without changes
    send: GET /api/v1/namespaces/shop/configmaps?watch=true&timeoutSeconds=1&labelSelector=watched&resourceVersion=$VERSION

  # Other kinds, with their defaults
  - name: kind Secret
    send: POST /api/v1/namespaces/shop/secrets
    body: {apiVersion: v1, kind: Secret, metadata: {name: web}, stringData: {password: example}}
  - name: kind Service
    send: POST /api/v1/namespaces/shop/services
    body: {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {clusterIP: 10.207.3.4, selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}}
  - name: kind ServiceAccount
    send: POST /api/v1/namespaces/shop/serviceaccounts
    body: {apiVersion: v1, kind: ServiceAccount, metadata: {name: web}, automountServiceAccountToken: false}
  - name: kind Pod
    send: POST /api/v1/namespaces/shop/pods
    body: {apiVersion: v1, kind: Pod, metadata: {name: single}, spec: {containers: [{name: web, image: "localhost/web:1", ports: [{containerPort: 8080}], resources: {requests: {cpu: 100m}}, readinessProbe: {httpGet: {port: 8080}}}], serviceAccountName: web, automountServiceAccountToken: false}}
  - name: kind PersistentVolumeClaim
    send: POST /api/v1/namespaces/shop/persistentvolumeclaims
    body: {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: web}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
  - name: kind Deployment
    send: POST /apis/apps/v1/namespaces/shop/deployments
    body: {apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {replicas: 0, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: "localhost/web:1", ports: [{containerPort: 8080}], resources: {requests: {cpu: 100m}}, readinessProbe: {httpGet: {port: 8080}}}]}}}}
  - name: kind StatefulSet
    send: POST /apis/apps/v1/namespaces/shop/statefulsets
    body: {apiVersion: apps/v1, kind: StatefulSet, metadata: {name: web}, spec: {replicas: 0, serviceName: web, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: "localhost/web:1", ports: [{containerPort: 8080}], resources: {requests: {cpu: 100m}}, readinessProbe: {httpGet: {port: 8080}}}]}}}}
  - name: kind DaemonSet
    send: POST /apis/apps/v1/namespaces/shop/daemonsets
    body: {apiVersion: apps/v1, kind: DaemonSet, metadata: {name: web}, spec: {selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {containers: [{name: web, image: "localhost/web:1", ports: [{containerPort: 8080}], resources: {requests: {cpu: 100m}}, readinessProbe: {httpGet: {port: 8080}}}]}}}}
  - name: kind CronJob
    send: POST /apis/batch/v1/namespaces/shop/cronjobs
    body: {apiVersion: batch/v1, kind: CronJob, metadata: {name: web}, spec: {schedule: "0 3 * * *", suspend: true, jobTemplate: {spec: {template: {spec: {restartPolicy: Never, containers: [{name: job, image: "localhost/job:1"}]}}}}}}
  - name: kind NetworkPolicy
    send: POST /apis/networking.k8s.io/v1/namespaces/shop/networkpolicies
    body: {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: web}, spec: {podSelector: {}, ingress: [{from: [{podSelector: {}}], ports: [{port: 8080}]}]}}
  - name: kind Ingress
    send: POST /apis/networking.k8s.io/v1/namespaces/shop/ingresses
    body: {apiVersion: networking.k8s.io/v1, kind: Ingress, metadata: {name: web}, spec: {rules: [{host: shop.example, http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}}]}}
  - name: kind HorizontalPodAutoscaler
    send: POST /apis/autoscaling/v2/namespaces/shop/horizontalpodautoscalers
    body: {apiVersion: autoscaling/v2, kind: HorizontalPodAutoscaler, metadata: {name: web}, spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}}
  - name: kind PodDisruptionBudget
    send: POST /apis/policy/v1/namespaces/shop/poddisruptionbudgets
    body: {apiVersion: policy/v1, kind: PodDisruptionBudget, metadata: {name: web}, spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}}
  - name: kind Role
    send: POST /apis/rbac.authorization.k8s.io/v1/namespaces/shop/roles
    body: {apiVersion: rbac.authorization.k8s.io/v1, kind: Role, metadata: {name: web}, rules: [{apiGroups: [""], resources: [pods, pods/log], verbs: [get]}]}
  - name: kind RoleBinding
    send: POST /apis/rbac.authorization.k8s.io/v1/namespaces/shop/rolebindings
    body: {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: web}, roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: web}, subjects: [{kind: User, name: ada}]}
  - name: kind Endpoints
    send: PUT /api/v1/namespaces/shop/endpoints/outside
    body: {apiVersion: v1, kind: Endpoints, metadata: {name: outside}, subsets: [{addresses: [{ip: 192.0.2.9}], ports: [{port: 80}]}]}
  - name: kind EndpointSlice
    send: POST /apis/discovery.k8s.io/v1/namespaces/shop/endpointslices
    body: {metadata: {name: outside}, addressType: IPv4, endpoints: [{addresses: [192.0.2.9]}], ports: [{port: 80}]}
  - name: kind EndpointSlice with other ports
    send: PATCH /apis/discovery.k8s.io/v1/namespaces/shop/endpointslices/outside
    headers: {content-type: application/strategic-merge-patch+json}
    body: {ports: [{port: 81}]}
  - name: kind IngressClass
    send: POST /apis/networking.k8s.io/v1/ingressclasses
    body: {metadata: {name: edge}, spec: {controller: example.com/edge, parameters: {kind: Settings, name: edge}}}
  - name: kind Lease
    send: POST /apis/coordination.k8s.io/v1/namespaces/shop/leases
    body: {apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: web}, spec: {holderIdentity: one, leaseDurationSeconds: 15}}
  - name: kind Deployment after a strategic patch
    send: PATCH /apis/apps/v1/namespaces/shop/deployments/web
    headers: {content-type: application/strategic-merge-patch+json}
    body: {spec: {template: {spec: {containers: [{name: web, env: [{name: A, value: b}]}]}}}}

  # Subresources and reviews
  - name: scale
    send: GET /apis/apps/v1/namespaces/shop/deployments/web/scale
  - name: scale by a patch
    send: PATCH /apis/apps/v1/namespaces/shop/deployments/web/scale
    headers: {content-type: application/merge-patch+json}
    body: {spec: {replicas: 2}}
  - name: token
    send: POST /api/v1/namespaces/shop/serviceaccounts/web/token
    body: {apiVersion: authentication.k8s.io/v1, kind: TokenRequest, spec: {expirationSeconds: 600}}
  - name: access review
    send: POST /apis/authorization.k8s.io/v1/subjectaccessreviews
    body: {apiVersion: authorization.k8s.io/v1, kind: SubjectAccessReview, spec: {user: ada, resourceAttributes: {namespace: shop, verb: delete, resource: pods}}}
  - name: resize needs a pod
    send: POST /api/v1/namespaces/shop/pods
    body:
      metadata: {name: sized}
      spec:
        serviceAccountName: web
        automountServiceAccountToken: false
        containers: [{name: web, image: "localhost/web:1", resources: {requests: {cpu: 100m}, limits: {cpu: 200m, memory: 64Mi}}}]
        initContainers:
          - {name: setup, image: "localhost/web:1", resources: {limits: {cpu: 100m, memory: 32Mi}}}
          - {name: proxy, image: "localhost/web:1", restartPolicy: Always, resources: {limits: {cpu: 100m, memory: 32Mi}}}
  - name: refused resize to another QoS class
    send: PATCH /api/v1/namespaces/shop/pods/sized/resize
    headers: {content-type: application/strategic-merge-patch+json}
    body: {spec: {containers: [{name: web, resources: {requests: {cpu: 200m}}}]}}
  - name: refused resize that removes a limit
    send: PATCH /api/v1/namespaces/shop/pods/sized/resize
    headers: {content-type: application/strategic-merge-patch+json}
    body: {spec: {containers: [{name: web, resources: {limits: {cpu: null}}}]}}
  - name: refused resize below the request
    send: PATCH /api/v1/namespaces/shop/pods/sized/resize
    headers: {content-type: application/strategic-merge-patch+json}
    body: {spec: {containers: [{name: web, resources: {limits: {memory: 32Mi}}}]}}
  - name: refused resize of the disk
    send: PATCH /api/v1/namespaces/shop/pods/sized/resize
    headers: {content-type: application/strategic-merge-patch+json}
    body: {spec: {containers: [{name: web, resources: {limits: {ephemeral-storage: 1Gi}}}]}}
  - name: refused resize of an init container
    send: PATCH /api/v1/namespaces/shop/pods/sized/resize
    headers: {content-type: application/strategic-merge-patch+json}
    body: {spec: {initContainers: [{name: setup, resources: {limits: {cpu: 200m}}}]}}
  - name: refused resize of an unknown container
    send: PATCH /api/v1/namespaces/shop/pods/sized/resize
    headers: {content-type: application/strategic-merge-patch+json}
    body: {spec: {containers: [{name: other, image: other}]}}
  - name: resize keeps the default request
    send: PATCH /api/v1/namespaces/shop/pods/sized/resize
    headers: {content-type: application/strategic-merge-patch+json}
    body: {spec: {containers: [{name: web, resources: {limits: {memory: 128Mi}}}]}}
  - name: resize a sidecar
    send: PATCH /api/v1/namespaces/shop/pods/sized/resize
    headers: {content-type: application/strategic-merge-patch+json}
    body: {spec: {initContainers: [{name: proxy, resources: {limits: {cpu: 300m}}}]}}
  - name: resize ignores other fields
    send: PATCH /api/v1/namespaces/shop/pods/sized/resize
    headers: {content-type: application/strategic-merge-patch+json}
    body: {metadata: {labels: {a: b}}, spec: {containers: [{name: web, image: other}]}}
  - name: resize can be read
    send: GET /api/v1/namespaces/shop/pods/sized/resize
  - name: eviction
    send: POST /api/v1/namespaces/shop/pods/single/eviction
    body: {apiVersion: policy/v1, kind: Eviction, metadata: {name: single}}

  # Bad input
  - name: error for a missing object
    send: GET /apis/apps/v1/namespaces/shop/deployments/absent
  - name: error for a missing namespace
    send: POST /api/v1/namespaces/absent/configmaps
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: lost}, data: {color: red}}
  - name: error for an existing name
    send: POST /api/v1/namespaces/shop/configmaps
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: first}, data: {color: red}}
  - name: error for an invalid name
    send: POST /api/v1/namespaces/shop/configmaps
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: Not_Valid}, data: {color: red}}
  - name: error for another namespace in the body
    send: POST /api/v1/namespaces/shop/configmaps
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: moved, namespace: default}, data: {color: red}}
  - name: error for another name in the body
    send: PUT /api/v1/namespaces/shop/configmaps/first
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: second}, data: {color: red}}
  - name: error for another kind
    send: POST /api/v1/namespaces/shop/configmaps
    body: {apiVersion: v1, kind: Secret, metadata: {name: web}, data: {}}
  - name: error for an unknown field
    send: POST /api/v1/namespaces/shop/configmaps?fieldValidation=Strict
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: strict}, colour: red}
  - name: unknown field with a warning
    send: POST /api/v1/namespaces/shop/configmaps
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: lenient}, colour: red}
  - name: error for a wrong type
    send: POST /api/v1/namespaces/shop/configmaps
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: typed}, data: {count: 3}}
  - name: error for broken JSON
    send: POST /api/v1/namespaces/shop/configmaps
    body: '{"kind": '
  - name: error for an unknown content type
    send: POST /api/v1/namespaces/shop/configmaps
    headers: {content-type: text/plain}
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: plain}, data: {color: red}}
  - name: error for an unknown format
    send: GET /api/v1/namespaces/shop/configmaps/first
    headers: {accept: text/csv}
  - name: error for an unknown field selector
    send: GET /api/v1/namespaces/shop/pods?fieldSelector=spec.color%3Dred
  - name: error for a broken label selector
    send: GET /api/v1/namespaces/shop/pods?labelSelector=a%20b
  - name: error for a broken continue token
    send: GET /api/v1/namespaces/shop/configmaps?limit=1&continue=broken
  - name: error for a broken resourceVersion
    send: GET /api/v1/namespaces/shop/configmaps?watch=true&resourceVersion=x
  - name: error for an immutable field
    send: PATCH /apis/apps/v1/namespaces/shop/deployments/web
    headers: {content-type: application/merge-patch+json}
    body: {spec: {selector: {matchLabels: {app: other}}, template: {metadata: {labels: {app: other}}}}}
  - name: error for a wrong method
    send: POST /api/v1/namespaces/shop/configmaps/first
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: first}, data: {color: red}}
  - name: error for an unknown resource
    send: GET /api/v1/namespaces/shop/widgets
  - name: error for a wrong token
    send: GET /api/v1/namespaces/shop/pods
    headers: {authorization: Bearer wrong}
  - name: error for a failed precondition
    send: DELETE /api/v1/namespaces/shop/configmaps/first
    body: {preconditions: {resourceVersion: "1"}}

  # Deleting
  - name: delete
    send: DELETE /api/v1/namespaces/shop/configmaps/first
  - name: delete a collection
    send: DELETE /api/v1/namespaces/shop/configmaps?labelSelector=tier
  - name: create with a finalizer
    send: POST /api/v1/namespaces/shop/configmaps
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: held, finalizers: [example.com/hold]}, data: {color: red}}
  - name: delete with a finalizer
    send: DELETE /api/v1/namespaces/shop/configmaps/held
