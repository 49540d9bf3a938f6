# A virtual machine that boots a cloud image from the node's disk. cloud-init in it runs the user data.
#
#   bossctl label namespace default boss.dev/enforce=privileged
#   bossctl apply -f docs/examples/vm-pod.yaml
#   bossctl logs -f vm
#   bossctl delete pod vm
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: vm
spec:
  sandboxClass: vm
  artifact:
    type: DiskImage
    path: /srv/images/debian-12.qcow2
  virtualMachine:
    userData: |
      #!/bin/sh
      echo "$(GREETING) from cloud-init" >/dev/console
  network:
    mode: nat
  containers:
    - name: main
      env:
        - name: GREETING
          value: hello
      resources:
        limits:
          memory: 512Mi
