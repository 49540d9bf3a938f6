# The long-running objects of the container workload. $NAMESPACE and $RECORDS are replaced before they are parsed.
apiVersion: boss.dev/v1
kind: Namespace
metadata:
  name: $NAMESPACE
  labels: {boss.dev/enforce: privileged}
---
# Each pod counts the intact values in its volume, appends the next one, and then records it outside the volume. It ignores
# SIGTERM and writes through its grace period, so a replacement that starts early shows in the records.
apiVersion: boss.dev/v1
kind: StatefulSet
metadata: {name: store, namespace: $NAMESPACE}
spec:
  replicas: 2
  podManagementPolicy: Parallel
  template:
    metadata:
      labels: {app: store}
    spec:
      terminationGracePeriodSeconds: 1
      volumes:
        - {name: records, hostPath: {path: "$RECORDS"}}
      containers:
        - name: main
          image: localhost/shell
          imagePullPolicy: Never
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: records, mountPath: /records}
          command:
            - sh
            - -c
            - |
              trap '' TERM
              read run < /proc/sys/kernel/random/uuid
              : >> /data/values
              while :; do
                next=1
                while read value && [ "$value" = $next ]; do next=$((next + 1)); done < /data/values
                echo $next >> /data/values && echo $run $next >> /records/$HOSTNAME
                sleep 0.2
              done
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        resources: {requests: {storage: 1Mi}}
---
# Without a claim, the replacement of a pod can start on another node.
apiVersion: boss.dev/v1
kind: StatefulSet
metadata: {name: member, namespace: $NAMESPACE}
spec:
  replicas: 1
  template:
    metadata:
      labels: {app: member}
    spec:
      terminationGracePeriodSeconds: 1
      volumes:
        - {name: records, hostPath: {path: "$RECORDS"}}
      containers:
        - name: main
          image: localhost/shell
          imagePullPolicy: Never
          volumeMounts:
            - {name: records, mountPath: /records}
          command:
            - sh
            - -c
            - |
              trap '' TERM
              read run < /proc/sys/kernel/random/uuid
              while :; do echo $run >> /records/$HOSTNAME; sleep 0.2; done
---
apiVersion: boss.dev/v1
kind: Service
metadata: {name: web, namespace: $NAMESPACE}
spec:
  type: NodePort
  selector: {service: web}
  ports: [{port: 80, targetPort: "8080"}]
---
# Its pods serve their own names at /hostname.
apiVersion: boss.dev/v1
kind: Deployment
metadata: {name: web, namespace: $NAMESPACE}
spec:
  replicas: 2
  revisionHistoryLimit: 2
  template:
    metadata:
      labels: {app: web, service: web}
    spec:
      terminationGracePeriodSeconds: 1
      network: {mode: nat}
      containers:
        - name: main
          image: localhost/shell
          imagePullPolicy: Never
          command: [busybox, httpd, -f, -p, "8080", -h, /etc]
          readinessProbe: {tcpSocket: {port: "8080"}, periodSeconds: 1}
---
# The Service selects this pod, and it would answer. It is never ready, because its probe asks a closed port.
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: unready
  namespace: $NAMESPACE
  labels: {service: web}
spec:
  restartPolicy: Always
  terminationGracePeriodSeconds: 1
  network: {mode: nat}
  containers:
    - name: main
      image: localhost/shell
      imagePullPolicy: Never
      command: [busybox, httpd, -f, -p, "8080", -h, /etc]
      readinessProbe: {tcpSocket: {port: "8081"}, periodSeconds: 30}
