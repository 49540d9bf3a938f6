# Two pods with stable names and persistent storage: counter-0 and counter-1 each count their own starts.
#
#   bossctl apply -f docs/examples/stateful-set.yaml
#   bossctl rollout status statefulset/counter
#   bossctl exec counter-0 -- cat /data/starts
#   bossctl delete -f docs/examples/stateful-set.yaml
#   bossctl delete pvc -l app=counter
#
# Its image is that of container-pod.yaml.
apiVersion: boss.dev/v1
kind: StatefulSet
metadata:
  name: counter
spec:
  replicas: 2
  template:
    metadata:
      labels: {app: counter}
    spec:
      sandboxClass: container
      terminationGracePeriodSeconds: 1
      containers:
        - name: main
          image: localhost/shell
          imagePullPolicy: Never
          command: ["sh", "-c", "echo start of $HOSTNAME >> /data/starts; exec sleep 300"]
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        resources: {requests: {storage: 1Mi}}
