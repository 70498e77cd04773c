# A web server behind an Ingress. On SIGTERM, it closes its port at once and finishes its open requests.
apiVersion: v1
kind: Service
metadata: {name: site}
spec: {selector: {app: site}, ports: [{port: 80}]}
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
      containers:
        - name: site
          image: localhost/busybox:1
          env: [{name: VERSION, value: "1"}]
          command:
            - sh
            - -c
            - |
              mkdir -p /www
              echo "version $VERSION" > /www/index.html
              truncate -s 1G /www/large
              httpd -f -h /www &
              trap 'kill $!; printf "SIGTERM;" >> /www/signals' TERM
              wait
              while pidof httpd; do sleep 1; done
          readinessProbe: {tcpSocket: {port: 80}, periodSeconds: 1, timeoutSeconds: 20, failureThreshold: 20}
