# A daily job that succeeds only once: see docs/containers.md#a-cronjob
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "0 0 * * *"
  timeZone: Europe/London
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          terminationGracePeriodSeconds: 40 # above --grace
          containers:
            - name: report
              image: my-report:1
              command: [redlock, once, report, --cron, "0 0 * * * Europe/London", --no-overlap, --max-time, 15m, --wait, --, /app/report]
              env:
                - name: REDLOCK_PASSWORD
                  valueFrom: {secretKeyRef: {name: redlock, key: password}}
                - name: REDLOCK_NODES
                  value: "redis://locks:$(REDLOCK_PASSWORD)@redlock-1?appendfsync_always=true,\
                    redis://locks:$(REDLOCK_PASSWORD)@redlock-2?appendfsync_always=true,\
                    redis://locks:$(REDLOCK_PASSWORD)@redlock-3?appendfsync_always=true"
