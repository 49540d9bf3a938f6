# Prometheus scrapes the pods behind its own Service. PROGRAMS is the directory of its binary and C library on the node.
apiVersion: v1
kind: Namespace
metadata: {name: monitoring, labels: {boss.dev/enforce: privileged}}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus, namespace: monitoring}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: prometheus, namespace: monitoring}
roleRef: {kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: prometheus, namespace: monitoring}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: prometheus, namespace: monitoring}
data:
  prometheus.yml: |
    global: {scrape_interval: 1s}
    scrape_configs:
      - {job_name: slices, kubernetes_sd_configs: [{role: endpointslice, namespaces: {own_namespace: true}}]}
      - {job_name: endpoints, kubernetes_sd_configs: [{role: endpoints, namespaces: {own_namespace: true}}]}
---
apiVersion: v1
kind: Service
metadata: {name: prometheus, namespace: monitoring}
spec: {selector: {app: prometheus}, ports: [{name: web, port: 80, targetPort: 9090}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: prometheus, namespace: monitoring}
spec:
  selector: {matchLabels: {app: prometheus}}
  template:
    metadata: {labels: {app: prometheus}}
    spec:
      serviceAccountName: prometheus
      containers:
        - name: prometheus
          image: localhost/shell
          imagePullPolicy: Never
          command: [/programs/ld.so, --library-path, /programs, /programs/prometheus]
          args: [--config.file=/config/prometheus.yml, --storage.tsdb.path=/tmp/data]
          volumeMounts: [{name: programs, mountPath: /programs, readOnly: true}, {name: config, mountPath: /config}]
      volumes: [{name: programs, hostPath: {path: PROGRAMS}}, {name: config, configMap: {name: prometheus}}]
