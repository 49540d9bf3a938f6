# Allows images only from the registries that a ConfigMap lists, and adds a label to pods.
#
#   bossctl policy test -f docs/examples/admission-policy.yaml -f docs/examples/container-pod.yaml
#   bossctl apply -f docs/examples/admission-policy.yaml
#
# An expression sees an object as its manifest: unset fields are absent. A process pod has no image.
apiVersion: boss.dev/v1
kind: ConfigMap
metadata:
  name: registries
data:
  company: registry.example.com/
  node: localhost/
---
apiVersion: boss.dev/v1
kind: AdmissionPolicy
metadata:
  name: images
spec:
  match:
    kinds: [Pod]
  params:
    namespace: default
    name: registries
  mutations:
    - expression: '{"metadata": {"labels": {"images": "checked"}}}'
  validations:
    - expression: >-
        object.spec.containers.all(c, !has(c.image) ||
        params.exists(name, c.image.startsWith(params[name])))
      message: images come from the registries that the config map default/registries names
    - expression: >-
        !has(object.spec.volumes) || object.spec.volumes.all(v, !has(v.image) ||
        params.exists(name, v.image.reference.startsWith(params[name])))
      message: image volumes come from the same registries
