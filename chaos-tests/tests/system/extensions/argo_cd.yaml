# The application that argo_cd.py syncs.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 1
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms: [{matchExpressions: [{key: zone, operator: Exists}]}]
      tolerations: [{key: a, value: b}, {key: c, operator: Equal, value: d}]
      containers:
        - name: main
          image: localhost/web:1
          env: [{name: MODE, value: first}, {name: OLD, value: old}]
          ports: [{containerPort: 80}]
          resources: {limits: {cpu: 1, memory: 64Mi}}
          readinessProbe: {httpGet: {port: 80}}
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: sandboxed}
spec:
  schedule: "@yearly"
  jobTemplate:
    spec:
      template:
        spec: {runtimeClassName: microvm, restartPolicy: Never, containers: [{name: main, image: localhost/web:1}]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 80}]}
---
apiVersion: v1
kind: Secret
metadata: {name: web}
stringData: {key: value}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Widget, plural: widgets}
  versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {size: {x-kubernetes-int-or-string: true}}}}}
---
apiVersion: example.com/v1
kind: Widget
metadata: {name: web}
size: 1
