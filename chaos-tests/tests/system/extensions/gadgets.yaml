apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: gadgets.GROUP}
spec:
  group: GROUP
  scope: Namespaced
  names: {kind: Gadget, plural: gadgets, shortNames: [gd], categories: [toys]}
  versions:
    - &version
      name: v1
      served: true
      storage: true
      subresources:
        status: {}
        scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .status.selector}
      selectableFields: [{jsonPath: .spec.color}, {jsonPath: .spec.size}]
      additionalPrinterColumns:
        - {name: Size, type: integer, jsonPath: .spec.size}
        - {name: Web, type: string, priority: 1, jsonPath: '.spec.ports[?(@.name=="web")].port'}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            status: {type: object, x-kubernetes-preserve-unknown-fields: true}
            spec:
              type: object
              properties:
                size: {type: integer, maximum: 10, description: The number of parts.}
                color: {type: string, default: red, enum: [red, blue]}
                serial: {type: string, x-kubernetes-validations: [{rule: self == oldSelf}]}
                free: {x-kubernetes-preserve-unknown-fields: true}
                tags: {type: array, x-kubernetes-list-type: set, items: {type: string}}
                # In a pod, `env` is merged by name and `ports` by number.
                env: {type: array, items: {type: object, properties: {name: {type: string}}}}
                ports:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name, protocol]
                  items:
                    type: object
                    required: [name]
                    properties: {name: {type: string}, port: {type: integer}, protocol: {type: string, default: TCP}}
                selector: {type: object, x-kubernetes-map-type: atomic, additionalProperties: {type: string}}
    - {<<: *version, name: v2, storage: false}
    - {<<: *version, name: v1alpha1, storage: false, deprecated: true, deprecationWarning: use v2, subresources: {}}
    - {<<: *version, name: v3, storage: false, served: false, selectableFields: [], schema: {openAPIV3Schema: {type: object}}}
