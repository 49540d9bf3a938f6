# Resource requests, limits and rlimits.
#
#   bossctl apply -f docs/examples/limits.yaml
#   bossctl logs limited
#
# `requests` is what the scheduler reserves on the node, `limits` is what the sandbox can use at most: it is enforced
# by a cgroup if the node has them. An rlimit applies to the process alone; names are those of getrlimit(2)
# in lower case. `env` is the whole environment but for a plain PATH; nothing leaks in from the agent.
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: limited
  labels:
    app: limited
spec:
  sandboxClass: process
  isolation: sharedHost
  restartPolicy: Always
  terminationGracePeriodSeconds: 2
  resources:
    requests:
      cpu: 100m
      memory: 32Mi
    limits:
      cpu: 500m
      memory: 64Mi
  containers:
    - name: main
      command: ["/bin/sh", "-c"]
      args:
        - |
          echo "$GREETING from $(pwd)"
          echo "open files: $(ulimit -n)"
          exec sleep 300
      workingDir: /tmp
      env:
        - name: GREETING
          value: hello
      rlimits:
        - type: nofile
          soft: 256
          hard: 512
        - type: core
          soft: 0
          hard: 0
