apiVersion: batch/v1
kind: CronJob
metadata: {name: tick}
spec:
  schedule: "@every 4s"
  timeZone: Europe/Berlin
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: Never
          containers:
            - {name: tick, image: "localhost/busybox:1", command: [echo, ticked]}
