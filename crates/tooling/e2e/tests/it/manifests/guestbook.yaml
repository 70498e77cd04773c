# PostgreSQL on a claim, and a web front end that adds and counts its rows.
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {PGHOST: db, PGUSER: postgres, PGPASSWORD: guestbook-test}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 5432}]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
  template:
    metadata: {labels: {app: db}}
    spec:
      imagePullSecrets: [{name: registry}]
      containers:
        - name: postgres
          image: REGISTRY/postgres:1
          envFrom: [{secretRef: {name: db}}]
          env: [{name: PGDATA, value: /data/postgres}]
          command:
            - bash
            - -ec
            - |
              PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
              if [ ! -d $PGDATA ]; then
                initdb --data-checksums --auth=md5 --pwfile=<(echo $PGPASSWORD)
                echo 'host all all all md5' >> $PGDATA/pg_hba.conf
                echo 'create table visits (id serial primary key)' | postgres --single postgres
              fi
              exec postgres -c listen_addresses=0.0.0.0 -c unix_socket_directories=/tmp
          readinessProbe:
            exec: {command: [grep, -q, ready, /data/postgres/postmaster.pid]}
            periodSeconds: 2
            timeoutSeconds: 20
          volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data:
  visits: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    [ "$REQUEST_METHOD" = POST ] && set -- -c 'insert into visits select from generate_series(1, 1000)'
    exec /usr/lib/postgresql/*/bin/psql -qAt "$@" -c 'select count(*) from visits' 2>&1
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      imagePullSecrets: [{name: registry}]
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: REGISTRY/web:1
          envFrom: [{secretRef: {name: db}}]
          command: [busybox, httpd, -f, -h, /srv]
          readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 2, timeoutSeconds: 20}
          volumeMounts: [{name: scripts, mountPath: /srv/cgi-bin}]
      volumes: [{name: scripts, configMap: {name: web, defaultMode: 0755}}]
