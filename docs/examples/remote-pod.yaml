# A container that runs in another Boss cluster. It needs a node with [providers.remote], and the Secret remote-cluster in its
# namespace: see docs/sandboxes/remote-clusters.md.
#
#   bossctl apply -f docs/examples/remote-pod.yaml
#   bossctl logs faraway
#   bossctl port-forward faraway 8080
#   bossctl delete pod faraway
#
# The other cluster must have this image. With one that it can pull, leave imagePullPolicy out.
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: faraway
spec:
  sandboxClass: remote
  terminationGracePeriodSeconds: 5
  containers:
    - name: main
      image: localhost/shell
      imagePullPolicy: Never
      command: ["sh", "-c", "echo started; date >> /index.html; exec busybox httpd -f -p 8080 -h /"]
      readinessProbe:
        httpGet: {port: 8080}
        periodSeconds: 1
      livenessProbe:
        exec: {command: ["true"]}
        periodSeconds: 1
