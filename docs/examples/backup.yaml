# The backup user may save snapshots of the whole registry, and change nothing.
#
#   bossctl apply -f docs/examples/backup.yaml
#   bossctl auth can-i get /cluster/snapshot
apiVersion: boss.dev/v1
kind: ClusterRole
metadata:
  name: backup
rules:
  - verbs: [get]
    nonResourcePaths: [/cluster/snapshot]
---
apiVersion: boss.dev/v1
kind: ClusterRoleBinding
metadata:
  name: backup
roleRef:
  kind: ClusterRole
  name: backup
subjects:
  - kind: User
    name: backup
