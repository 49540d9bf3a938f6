# A custom kind, and one object of it.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: databases.example.com
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Database, plural: databases, shortNames: [db]}
  versions:
    - name: v1
      served: true
      storage: true
      additionalPrinterColumns:
        - {name: Engine, type: string, jsonPath: .spec.engine}
        - {name: Replicas, type: integer, jsonPath: .spec.replicas}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              required: [engine]
              properties:
                replicas: {type: integer, minimum: 1, default: 1}
                engine:
                  type: string
                  x-kubernetes-validations:
                    - {rule: self == oldSelf, message: cannot be changed}
---
apiVersion: example.com/v1
kind: Database
metadata:
  name: orders
spec:
  engine: postgres
