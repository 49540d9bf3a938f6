# RBAC: a Role that can read pods and their logs in one namespace, bound to a user and to a group.
#
#   bossctl apply -f docs/examples/rbac.yaml
#
# Without a binding a user may only query their own identity and permissions; nothing is allowed by default.
# To grant a permission in every namespace, use ClusterRole and ClusterRoleBinding. The built-in ClusterRoles `admin`,
# `edit` and `view` can be bound in the same way.
apiVersion: boss.dev/v1
kind: Role
metadata:
  name: pod-reader
  namespace: default
rules:
  - verbs: ["get", "list", "watch"]
    resources: ["pods"]
  - verbs: ["get"]
    resources: ["pods/log"]
---
apiVersion: boss.dev/v1
kind: RoleBinding
metadata:
  name: pod-readers
  namespace: default
roleRef:
  kind: Role
  name: pod-reader
subjects:
  - kind: User
    name: alice
  - kind: Group
    name: on-call
