# Configuration data for pods.
#
#   bossctl apply -f docs/examples/config-map.yaml
#   bossctl get configmap greeting -o yaml

apiVersion: boss.dev/v1
kind: ConfigMap
metadata:
  name: greeting
data:
  language: en
  text: |
    Hello,
    world.
binaryData:
  seal.bin: AAECAwQ=
