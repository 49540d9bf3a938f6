# The smallest useful pod: one process of the host, supervised by the node's agent.
#
#   bossctl apply -f docs/examples/process-pod.yaml
#   bossctl get pod sleeper -w
#   bossctl delete pod sleeper
#
# It goes from Pending to Running as soon as a node has capacity for it. Its restart policy is the default, Never:
# after 300 seconds `sleep` exits with 0 and the pod is Succeeded.
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: sleeper
  labels:
    app: sleeper
spec:
  sandboxClass: process
  terminationGracePeriodSeconds: 5
  containers:
    - name: main
      command: ["sleep", "300"]
