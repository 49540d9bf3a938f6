# The objects that `record` applies.
apiVersion: v1
kind: Namespace
metadata: {name: team, labels: {tier: test}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: settings, labels: {app: web}, annotations: {example.com/owner: alice}}
data: {greeting: grüß dich}
binaryData: {bytes: AAH+/w==}
---
apiVersion: v1
kind: Secret
metadata: {name: login}
stringData: {password: only-for-tests}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: reader, namespace: team}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {name: reader, namespace: team}
rules: [{apiGroups: [""], resources: [configmaps], verbs: [get, list]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: reader, namespace: team}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: reader}
subjects: [{kind: User, name: alice}]
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: limits, namespace: team}
spec: {hard: {count/configmaps: "1"}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: first, namespace: team}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: databases.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Database, plural: databases}
  versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec: {type: object, properties: {engine: {type: string}, replicas: {type: integer, default: 1}}}
---
apiVersion: example.com/v1
kind: Database
metadata: {name: orders}
spec: {engine: postgres}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: web
          image: localhost/app:1
          command: [/bin/sleep, "2147483647"]
          env: [{name: PASSWORD, valueFrom: {secretKeyRef: {name: login, key: password}}}]
          volumeMounts: [{name: bin, mountPath: /bin, readOnly: true}, {name: settings, mountPath: /settings}]
      volumes: [{name: bin, hostPath: {path: /var/local/bin}}, {name: settings, configMap: {name: settings}}]
