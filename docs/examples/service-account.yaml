# A pod whose program talks to the cluster, as a service account that may list pods.
#
#   bossctl apply -f docs/examples/service-account.yaml
#   bossctl logs reporter
#
# `serviceAccountName` gives the container a directory, named in BOSS_ACCOUNT_DIR, with a token that is renewed for as long
# as the pod exists. `bossctl` and the client library find it automatically: where `bossctl` is on the
# node, the program could simply run `bossctl get pods`.
apiVersion: boss.dev/v1
kind: ServiceAccount
metadata:
  name: reporter
---
apiVersion: boss.dev/v1
kind: Role
metadata:
  name: reporter
rules:
  - verbs: [list]
    resources: [pods]
---
apiVersion: boss.dev/v1
kind: RoleBinding
metadata:
  name: reporter
roleRef:
  kind: Role
  name: reporter
subjects:
  - kind: ServiceAccount
    name: reporter
    namespace: default
---
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: reporter
spec:
  sandboxClass: process
  serviceAccountName: reporter
  terminationGracePeriodSeconds: 2
  containers:
    - name: main
      command: ["/bin/sh", "-c"]
      args:
        - |
          echo "I speak for $(cat "$BOSS_ACCOUNT_DIR/namespace")/reporter with" $(ls "$BOSS_ACCOUNT_DIR")
          exec sleep 300
