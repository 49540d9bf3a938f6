# A Job that must run at most once. $NAMESPACE, $RECORDS, $JOB and $EXIT_CODE are replaced before it is parsed.
apiVersion: boss.dev/v1
kind: Job
metadata: {name: $JOB, namespace: $NAMESPACE}
spec:
  backoffLimit: 0
  template:
    metadata:
      labels: {app: job}
    spec:
      restartPolicy: Never
      terminationGracePeriodSeconds: 1
      volumes:
        - {name: records, hostPath: {path: "$RECORDS"}}
      containers:
        - name: main
          image: localhost/shell
          imagePullPolicy: Never
          volumeMounts:
            - {name: records, mountPath: /records}
          command:
            - sh
            - -c
            - |
              echo started >> /records/$JOB
              sleep 1
              echo exited $EXIT_CODE >> /records/$JOB
              exit $EXIT_CODE
