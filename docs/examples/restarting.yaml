# A program that keeps failing, to show the restart policy.
#
#   bossctl apply -f docs/examples/restarting.yaml
#   bossctl get pod restarting -o wide
#   bossctl describe pod restarting
#   bossctl logs restarting -f
#
# With OnFailure a sandbox that exits with anything but 0 is started again, with a growing back-off.
# The status counts the restarts and keeps the exit code of the execution before (`lastState`).
# Always would start it again even after exit code 0; Never (the default) would leave it Failed.
apiVersion: boss.dev/v1
kind: Pod
metadata:
  name: restarting
  labels:
    app: restarting
spec:
  sandboxClass: process
  restartPolicy: OnFailure
  terminationGracePeriodSeconds: 2
  containers:
    - name: main
      command: ["/bin/sh", "-c"]
      args: ["echo I try; sleep 1; echo I fail >&2; exit 3"]
