# A RuntimeClass selects the provider of the pods that name it, and adds its overhead to their requests.
#
#   bossctl apply -f docs/examples/runtime-class.yaml
#   bossctl get runtimeclasses
#   bossctl run --rm --runtime builtin localhost/shell echo hello
#   bossctl delete runtimeclass builtin
#
# `bossctl get sandboxclasses -o wide` lists the providers that the nodes have. In a manifest, write spec.runtimeClassName.
apiVersion: boss.dev/v1
kind: RuntimeClass
metadata:
  name: builtin
handler: container
overhead:
  podFixed:
    cpu: 10m
    memory: 4Mi
