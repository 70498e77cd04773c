# Replaces the front end of guestbook.yaml. One shell counts the requests in memory, and keeps one database connection.
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data:
  visits: |
    #!/bin/sh
    exec 9> /scratch/lock
    flock 9
    echo > /scratch/requests
    read -r response < /scratch/responses
    printf 'Content-Type: text/plain\r\n\r\n%s\n' "$response"
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}
      containers:
        - name: web
          image: REGISTRY/web:1
          env: [{name: ORIGIN, value: original}]
          envFrom: [{secretRef: {name: db}}]
          command:
            - sh
            - -c
            - |
              cd /scratch; mkfifo requests responses queries results
              exec 3<> requests 4<> responses 5<> queries 6<> results
              until psql -c 'select 1'; do sleep 2; done
              psql -qAt <&5 >&6 2>&1 &
              busybox httpd -h /srv
              while read -r _ <&3; do
                n=$((n + 1))
                echo "select count(*) || ' visits on connection ' || pg_backend_pid() from visits;" >&5
                read -r result <&6
                echo "$ORIGIN: $result, request $n." >&4
              done
          readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 2, timeoutSeconds: 20}
          volumeMounts: [{name: scripts, mountPath: /srv/cgi-bin}, {name: scratch, mountPath: /scratch}]
      volumes: [{name: scripts, configMap: {name: web, defaultMode: 0755}}, {name: scratch, emptyDir: {}}]
