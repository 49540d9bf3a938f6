# A warm pool: two sandboxes are kept running, so that a claim gets one at once.
#
#   bossctl apply -f docs/examples/sandbox-pool.yaml
#   bossctl wait pool/shells --for condition=Ready
#   bossctl run -d --pool shells --expires 10m
#   bossctl get pools
#   bossctl delete pool shells
#
# A claimed sandbox never returns to the pool, and stays when the pool is deleted.
apiVersion: boss.dev/v1
kind: SandboxPool
metadata:
  name: shells
spec:
  buffer: 2
  # Claimed sandboxes count, too.
  max: 20
  template:
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: main
          image: localhost/shell
          imagePullPolicy: Never
          command: ["sleep", "86400"]
