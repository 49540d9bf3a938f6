# A namespace for a tenant: role bindings, a pod security profile, a network policy and quotas.
#
#   bossctl apply -f docs/examples/tenant.yaml
#   bossctl get resourcequotas -n tenant
apiVersion: boss.dev/v1
kind: Namespace
metadata:
  name: tenant
  labels:
    boss.dev/enforce: baseline
---
apiVersion: boss.dev/v1
kind: RoleBinding
metadata:
  name: tenants
  namespace: tenant
roleRef:
  kind: ClusterRole
  name: edit
subjects:
  - kind: Group
    name: tenants
---
# The role edit writes secrets and does not read them. A pod can use only the secrets that its author may read.
apiVersion: boss.dev/v1
kind: Role
metadata:
  name: secret-reader
  namespace: tenant
rules:
  - verbs: [get, list, watch]
    resources: [secrets]
---
apiVersion: boss.dev/v1
kind: RoleBinding
metadata:
  name: tenants-read-secrets
  namespace: tenant
roleRef:
  kind: Role
  name: secret-reader
subjects:
  - kind: Group
    name: tenants
---
apiVersion: boss.dev/v1
kind: ResourceQuota
metadata:
  name: quota
  namespace: tenant
spec:
  hard:
    pods: 10
    limits.cpu: 4
    limits.memory: 8Gi
    services.nodeports: 2
---
apiVersion: boss.dev/v1
kind: ResourceQuota
metadata:
  name: storage
  namespace: tenant
spec:
  hard:
    limits.disk: 20Gi
    requests.storage: 20Gi
    snapshots.storage: 20Gi
    checkpoints.storage: 16Gi
    buildcache.storage: 10Gi
    cachemounts.storage: 5Gi
---
apiVersion: boss.dev/v1
kind: LimitRange
metadata:
  name: defaults
  namespace: tenant
spec:
  limits:
    - type: Container
      defaultRequest:
        disk: 10Mi
      defaultLimit:
        cpu: 500m
        memory: 256Mi
        disk: 1Gi # If a pod limits ephemeral-storage too, the lower limit applies.
      max:
        memory: 2Gi
        disk: 10Gi
---
# Default deny: only pods of this namespace connect to its pods. Further policies allow more.
apiVersion: boss.dev/v1
kind: NetworkPolicy
metadata:
  name: default-deny
  namespace: tenant
spec:
  podSelector: {}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {}
