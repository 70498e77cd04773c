# Publishes guestbook.yaml, and adds a disruption budget and an autoscaler that must not interfere with sleep.
apiVersion: v1
kind: ConfigMap
metadata: {name: web}
data:
  # All requests share one database connection, because 100 psql processes do not fit on a small node.
  visits: |
    #!/bin/sh
    exec 9> /tmp/lock
    flock 9
    if [ ! -p /tmp/queries ]; then
      mkfifo /tmp/queries /tmp/results
      /usr/lib/postgresql/*/bin/psql -qAt <> /tmp/queries 1<> /tmp/results 2>&1 9>&- &
    fi
    echo 'select count(*) from visits;' > /tmp/queries
    read -r count < /tmp/results
    printf 'Content-Type: text/plain\r\n\r\n%s visits\n' "$count"
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - http:
        paths: [{path: /cgi-bin, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: db}
spec: {minAvailable: 1, selector: {matchLabels: {app: db}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  maxReplicas: 2
  metrics: [{type: Resource, resource: {name: cpu, target: {type: AverageValue, averageValue: "4"}}}]
