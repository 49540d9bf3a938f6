volatile: [creationTimestamp, deletionTimestamp, resourceVersion, time, uid]
accepted: []
requests:
  - {name: missing pod, send: GET /api/v1/namespaces/default/pods/absent}
  - name: create config map
    send: POST /api/v1/namespaces/default/configmaps?fieldManager=test
    body: {apiVersion: v1, kind: ConfigMap, metadata: {name: settings}, data: {color: red}}
