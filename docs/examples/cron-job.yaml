# A job every minute, in the time zone of Berlin.
#
#   bossctl apply -f docs/examples/cron-job.yaml
#   bossctl get cronjob clock
#   bossctl get jobs -w
#
# With Forbid a run waits until the previous one has finished; Allow runs them concurrently, and Replace stops the older
# one. Of missed runs, for example while there was no leader, only the last one is started, and only if it is not
# more than `startingDeadlineSeconds` late.
apiVersion: boss.dev/v1
kind: CronJob
metadata:
  name: clock
spec:
  schedule: "* * * * *"
  timeZone: Europe/Berlin
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 30
  jobTemplate:
    spec:
      template:
        spec:
          sandboxClass: process
          containers:
            - name: main
              command: ["/bin/date"]
