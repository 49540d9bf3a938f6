# Volumes: files from a ConfigMap, which are updated while the pod runs, and an in-memory directory that is deleted with the pod.
#
#   bossctl apply -f docs/examples/volumes.yaml
#   bossctl exec greeter -- cat /etc/greeter/greeting /var/cache/greeter/started
#   bossctl delete -f docs/examples/volumes.yaml
#
# Its image is that of container-pod.yaml.
apiVersion: boss.dev/v1
kind: ConfigMap
metadata:
  name: greeter
data:
  greeting: |
    good morning
---
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: greeter
spec:
  sandboxClass: container
  terminationGracePeriodSeconds: 5
  volumes:
    - name: words
      configMap: {name: greeter}
    - name: cache
      emptyDir: {medium: Memory, sizeLimit: 1Mi}
  containers:
    - name: main
      image: localhost/shell
      imagePullPolicy: Never
      command: ["sh", "-c", "date > /var/cache/greeter/started; cat /etc/greeter/greeting; exec sleep 300"]
      volumeMounts:
        - {name: words, mountPath: /etc/greeter}
        - {name: cache, mountPath: /var/cache/greeter}
