description: Defines a custom resource. Its name must be PLURAL.GROUP.
type: object
required: [spec]
properties:
  spec:
    type: object
    required: [group, names, scope, versions]
    properties:
      group: {type: string, description: "The API group, such as example.com."}
      scope: {type: string, enum: [Cluster, Namespaced]}
      preserveUnknownFields: {type: boolean, description: Must be false.}
      names: &names
        type: object
        required: [plural, kind]
        properties:
          plural: {type: string, description: The name in paths and roles.}
          singular: {type: string, description: Defaults to the kind in lowercase.}
          kind: {type: string, description: The name in manifests.}
          listKind: {type: string, description: Defaults to the kind followed by List.}
          shortNames: &strings {type: array, maxItems: 64, items: {type: string}}
          categories: *strings
      conversion:
        type: object
        default: {strategy: None}
        required: [strategy]
        properties:
          strategy:
            type: string
            enum: [None, Webhook]
            description: None changes only the apiVersion of an object.
          webhook:
            type: object
            properties:
              conversionReviewVersions: *strings
              clientConfig:
                type: object
                properties:
                  url: {type: string}
                  caBundle: {type: string}
                  service:
                    type: object
                    properties:
                      namespace: {type: string}
                      name: {type: string}
                      path: {type: string}
                      port: {type: integer, default: 443}
      versions:
        type: array
        maxItems: 32
        items:
          type: object
          required: [name]
          properties:
            name: {type: string}
            served: {type: boolean, default: false}
            storage:
              type: boolean
              default: false
              description: Objects are written in this version. Exactly one version sets it.
            deprecated: {type: boolean}
            deprecationWarning: {type: string, maxLength: 256}
            schema:
              type: object
              properties:
                openAPIV3Schema:
                  type: object
                  x-kubernetes-preserve-unknown-fields: true
                  description: The structural schema that prunes, defaults and validates objects.
            subresources:
              type: object
              properties:
                status: {type: object}
                scale:
                  type: object
                  required: [specReplicasPath, statusReplicasPath]
                  properties:
                    specReplicasPath: &path {type: string, maxLength: 512}
                    statusReplicasPath: *path
                    labelSelectorPath: *path
            selectableFields:
              type: array
              maxItems: 8
              items: {type: object, required: [jsonPath], properties: {jsonPath: *path}}
            additionalPrinterColumns:
              type: array
              maxItems: 64
              items:
                type: object
                required: [name, type, jsonPath]
                properties:
                  name: {type: string, minLength: 1, maxLength: 256}
                  type: {type: string, enum: [boolean, date, integer, number, string]}
                  format: {type: string, maxLength: 64}
                  description: {type: string}
                  priority: {type: integer, description: "Above 0, only wide output has the column."}
                  jsonPath: *path
  status:
    type: object
    properties:
      acceptedNames: *names
      storedVersions: *strings
      conditions:
        type: array
        items:
          type: object
          properties:
            type: {type: string}
            status: {type: string}
            reason: {type: string}
            message: {type: string}
            lastTransitionTime: {type: string, format: date-time}
