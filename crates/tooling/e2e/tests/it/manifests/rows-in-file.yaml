# Appends rows to a file on a claim.
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data:
  add: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    echo "$QUERY_STRING" >> /data/rows && dd if=/dev/null of=/data/rows conv=notrunc,fsync 2>/dev/null && echo stored
  list: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    cat /data/rows && echo end
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: web}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: IMAGE
          command: [httpd, -f, -h, /srv]
          volumeMounts: [{name: data, mountPath: /data}, {name: scripts, mountPath: /srv/cgi-bin}]
      volumes: [{name: scripts, configMap: {name: web, defaultMode: 0755}}]
