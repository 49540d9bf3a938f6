apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: {{ .Values.replicas }}
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - {name: main, image: localhost/shell, imagePullPolicy: Never, command: [sleep, "300"]}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{port: 80}]
---
# Random text does not compress, so the release's own Secret is as large as that of a large chart.
apiVersion: v1
kind: Secret
metadata: {name: large}
stringData: {text: "{{ randAlphaNum 200000 }}"}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: migrate
  annotations: {helm.sh/hook: "pre-install,pre-upgrade"}
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - {name: main, image: localhost/shell, imagePullPolicy: Never, command: ["true"]}
