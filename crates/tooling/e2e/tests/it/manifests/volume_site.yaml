# A web server for the files of the claim `data`, behind an Ingress and a LoadBalancer, and two token Secrets.
apiVersion: v1
kind: Service
metadata: {name: site}
spec: {type: LoadBalancer, selector: {app: site}, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: site}
spec: {defaultBackend: {service: {name: site, port: {number: 80}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: site}
spec:
  selector: {matchLabels: {app: site}}
  template:
    metadata: {labels: {app: site}}
    spec:
      volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]
      containers:
        - name: site
          image: localhost/busybox:1
          command: [httpd, -f, -h, /data]
          volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata: {name: kept, annotations: {kubernetes.io/service-account.name: default}}
---
apiVersion: v1
kind: Secret
type: kubernetes.io/service-account-token
metadata: {name: revoked, annotations: {kubernetes.io/service-account.name: default}}
