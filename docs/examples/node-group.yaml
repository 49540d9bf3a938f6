# A node group: up to three nodes are added while pods wait, and removed when they are unneeded.
#
#   bossctl apply -f docs/examples/node-group.yaml
#   bossctl node autoscale workers --hook "$(command -v boss-local-nodes)"
#   bossctl get nodegroups
#
# Nothing is added without the autoscaler. This hook starts agents on the same host.
apiVersion: boss.dev/v1
kind: NodeGroup
metadata:
  name: workers
spec:
  min: 0
  max: 3
  labels:
    tier: spot
