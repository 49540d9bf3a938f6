# A container on gVisor, whose system calls go to a kernel in user space. The node needs the program runsc.
#
#   bossctl apply -f docs/examples/gvisor-pod.yaml
#   bossctl exec gvisor -- busybox dmesg
#   bossctl delete pod gvisor
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: gvisor
spec:
  runtimeClassName: gvisor
  terminationGracePeriodSeconds: 5
  containers:
    - name: main
      image: localhost/shell
      imagePullPolicy: Never
      command: ["sh", "-c", "echo hello from $(hostname); exec sleep 300"]
