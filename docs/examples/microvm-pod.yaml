# A container image in a microVM with a kernel of its own. The node needs QEMU and a guest kernel: make deps.
#
#   bossctl apply -f docs/examples/microvm-pod.yaml
#   bossctl exec microvm -- busybox uname -r
#   bossctl delete pod microvm
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: microvm
spec:
  sandboxClass: microvm
  terminationGracePeriodSeconds: 5
  containers:
    - name: main
      image: localhost/shell
      imagePullPolicy: Never
      command: ["sh", "-c", "echo hello from $(hostname); exec sleep 3000"]
