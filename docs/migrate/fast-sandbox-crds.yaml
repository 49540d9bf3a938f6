# The kinds of fast-sandbox, which the Boss servers reconcile. See fast-sandbox.md.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sandboxes.sandbox.fast.io}
spec:
  group: sandbox.fast.io
  scope: Namespaced
  names: {kind: Sandbox, plural: sandboxes}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Phase, type: string, jsonPath: .status.phase}
        - {name: Pool, type: string, jsonPath: .spec.poolRef}
        - {name: Pod, type: string, jsonPath: .status.assignedPod}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          required: [spec]
          properties:
            status: {type: object, x-kubernetes-preserve-unknown-fields: true}
            spec:
              type: object
              required: [image, poolRef]
              properties:
                args: {type: array, items: {type: string}}
                command: {type: array, items: {type: string}}
                envs:
                  type: array
                  items:
                    type: object
                    required: [name]
                    properties:
                      name: {type: string}
                      value: {type: string}
                      valueFrom: {type: object, x-kubernetes-preserve-unknown-fields: true}
                expireTime: {type: string, format: date-time, description: When the pod is deleted.}
                exposedPorts: {type: array, items: {type: integer, minimum: 1, maximum: 65535}}
                failurePolicy: {type: string, enum: [Manual, AutoRecreate], default: Manual}
                image: {type: string, minLength: 1}
                poolRef: {type: string, minLength: 1, description: A SandboxPool in the same namespace.}
                recoveryTimeoutSeconds: {type: integer, minimum: 1, maximum: 86400, default: 60}
                resetRevision: {type: string, format: date-time, description: A later time replaces the pod.}
                workingDir: {type: string}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: sandboxpools.sandbox.fast.io}
spec:
  group: sandbox.fast.io
  scope: Namespaced
  names: {kind: SandboxPool, plural: sandboxpools}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Idle, type: integer, jsonPath: .status.idleAgents}
        - {name: Busy, type: integer, jsonPath: .status.busyAgents}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          required: [spec]
          properties:
            status: {type: object, x-kubernetes-preserve-unknown-fields: true}
            spec:
              type: object
              required: [agentTemplate]
              properties:
                agentTemplate: {type: object, x-kubernetes-preserve-unknown-fields: true}
                capacity:
                  type: object
                  properties:
                    bufferMax: {type: integer, minimum: 0}
                    bufferMin: {type: integer, minimum: 0, maximum: 10000}
                    poolMax: {type: integer, minimum: 0}
                    poolMin: {type: integer, minimum: 0, maximum: 10000}
                maxSandboxesPerPod: {type: integer, minimum: 0}
                runtimeType: {type: string, description: Either container or the name of a RuntimeClass.}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: fast-sandbox-edit
  labels: {rbac.authorization.k8s.io/aggregate-to-edit: "true", rbac.authorization.k8s.io/aggregate-to-admin: "true"}
rules:
  - apiGroups: [sandbox.fast.io]
    resources: [sandboxes, sandboxpools]
    verbs: [get, list, watch, create, update, patch, delete]
