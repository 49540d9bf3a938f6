# A container that Docker or podman runs. The node needs the section [providers.docker] in its node.toml.
#
#   bossctl apply -f docs/examples/docker-pod.yaml
#   bossctl exec docker -- id
#   bossctl delete pod docker
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: docker
spec:
  runtimeClassName: docker
  terminationGracePeriodSeconds: 5
  containers:
    - name: main
      image: localhost/shell
      imagePullPolicy: Never
      command: ["sh", "-c", "echo hello from $(hostname); exec sleep 300"]
