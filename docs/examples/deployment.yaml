# A Deployment with rolling updates.
#
#   bossctl apply -f docs/examples/deployment.yaml
#   bossctl rollout status deployment/hello
#   bossctl scale deployment/hello --replicas 3
#
# Change the text in `args` and apply the file again: pods are replaced one at a time, without losing
# capacity. `bossctl rollout history deployment/hello` lists the revisions, and `bossctl rollout undo deployment/hello` rolls back.
# The file omits `replicas`, so that applying it again keeps the number that `scale` has set; the default is one.
apiVersion: boss.dev/v1
kind: Deployment
metadata:
  name: hello
spec:
  strategy:
    rollingUpdate:
      maxSurge: "1"
      maxUnavailable: "0"
  template:
    metadata:
      labels:
        app: hello
    spec:
      sandboxClass: process
      terminationGracePeriodSeconds: 2
      containers:
        - name: main
          command: ["/bin/sh", "-c"]
          args: ["echo hello from version 1; exec sleep 3600"]
