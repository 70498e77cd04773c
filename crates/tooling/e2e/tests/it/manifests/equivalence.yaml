# Ordinary workloads that start slowly or depend on each other. No client repeats a request.
apiVersion: v1
kind: ConfigMap
metadata: {name: cgi}
data:
  # Appends the query as a row, and returns all rows. A request that arrives twice leaves two rows.
  rows: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    printf %s "${QUERY_STRING:+$QUERY_STRING;}" >> /data/rows
    cat /data/rows
  front: |
    #!/bin/sh
    printf 'Content-Type: text/plain\r\n\r\n'
    printf 'rows: '
    wget -qO- "http://db/cgi-bin/rows?$QUERY_STRING" 2>&1
---
# A Deployment without a probe. It listens well after the other workloads are ready.
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: web
          image: localhost/busybox:1
          command: [sh, -c, 'trap exit TERM; printf welcome > /www/index.html; sleep 20 && httpd -f -h /www & wait']
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
---
# A front end that is ready before its database.
apiVersion: apps/v1
kind: Deployment
metadata: {name: front}
spec:
  selector: {matchLabels: {app: front}}
  template:
    metadata: {labels: {app: front}}
    spec:
      volumes: [{name: cgi, configMap: {name: cgi, defaultMode: 0755}}]
      containers:
        - name: front
          image: localhost/busybox:1
          command: [sh, -c, 'trap exit TERM; httpd -f -h /www & wait']
          readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1, timeoutSeconds: 20, failureThreshold: 20}
          volumeMounts: [{name: cgi, mountPath: /www/cgi-bin}]
---
apiVersion: v1
kind: Service
metadata: {name: front}
spec: {type: LoadBalancer, selector: {app: front}, ports: [{port: 80}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: db}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      volumes:
        - {name: cgi, configMap: {name: cgi, defaultMode: 0755}}
        - {name: data, persistentVolumeClaim: {claimName: db}}
      containers:
        - name: db
          image: localhost/busybox:1
          command: [sh, -c, 'trap exit TERM; sleep 5 && httpd -f -h /www & wait']
          readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1, timeoutSeconds: 20, failureThreshold: 20}
          volumeMounts: [{name: cgi, mountPath: /www/cgi-bin}, {name: data, mountPath: /data}]
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: db}, ports: [{port: 80}]}
---
# A report that has one attempt to read the database. The test sets its schedule.
apiVersion: batch/v1
kind: CronJob
metadata: {name: report}
spec:
  schedule: "@yearly"
  timeZone: UTC
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      template:
        spec:
          restartPolicy: Never
          containers:
            - name: report
              image: localhost/busybox:1
              command: [wget, -qO-, "http://db/cgi-bin/rows"]
---
# Ordered peers. A member that has data is ready only after it has reached all members.
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: peer}
spec:
  serviceName: peers
  replicas: 2
  selector: {matchLabels: {app: peer}}
  template:
    metadata: {labels: {app: peer}}
    spec:
      volumes: [{name: cgi, configMap: {name: cgi, defaultMode: 0755}}]
      containers:
        - name: peer
          image: localhost/busybox:1
          env:
            - name: MEMBERS
              value: peer-0.peers.default.svc.cluster.local.:7000 peer-1.peers.default.svc.cluster.local.:7000
          command:
            - sh
            - -c
            - |
              trap exit TERM
              httpd -f -p 7000 -h /www &
              if [ -s /data/rows ]; then
                for member in $MEMBERS; do
                  until timeout 20 wget -qO- "http://$member/cgi-bin/rows"; do sleep 1; done
                done
              fi
              httpd -f -h /www &
              wait
          readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1, timeoutSeconds: 20, failureThreshold: 20}
          volumeMounts: [{name: cgi, mountPath: /www/cgi-bin}, {name: data, mountPath: /data}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}
---
apiVersion: v1
kind: Service
metadata: {name: peers}
spec: {clusterIP: None, publishNotReadyAddresses: true, selector: {app: peer}}
