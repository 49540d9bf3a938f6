# A container from an image: its own files, processes, host name and, since none is requested, no network.
#
#   bossctl apply -f docs/examples/container-pod.yaml
#   bossctl logs shell
#   bossctl exec -it shell -- sh
#   bossctl delete pod shell
#
# `make run` and `bossctl dev up --example` build the image locally, from this machine's shell. With a registry, any other
# image works, such as debian:12; omit imagePullPolicy then.
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: shell
  labels:
    app: shell
spec:
  sandboxClass: container
  terminationGracePeriodSeconds: 5
  containers:
    - name: main
      image: localhost/shell
      imagePullPolicy: Never
      command: ["sh", "-c", "echo hello from $(hostname), process $$$$; exec sleep 300"]
