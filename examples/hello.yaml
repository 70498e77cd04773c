# A web server that serves a page from a ConfigMap, behind a Service.
apiVersion: v1
kind: ConfigMap
metadata:
  name: hello
data:
  index.html: |
    hello from a cluster that had no nodes a moment ago
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: hello
spec:
  replicas: 1
  selector:
    matchLabels:
      app: hello
  template:
    metadata:
      labels:
        app: hello
    spec:
      terminationGracePeriodSeconds: 2
      containers:
        - name: web
          image: localhost/busybox:1
          command: ["/bin/sh", "-c", "echo listening on 8080; exec httpd -f -v -p 8080 -h /www"]
          ports:
            - name: http
              containerPort: 8080
          readinessProbe:
            httpGet:
              path: /
              port: http
            periodSeconds: 1
          resources:
            requests:
              cpu: 100m
              memory: 32Mi
          volumeMounts:
            - name: page
              mountPath: /www
      volumes:
        - name: page
          configMap:
            name: hello
---
apiVersion: v1
kind: Service
metadata:
  name: hello
spec:
  selector:
    app: hello
  ports:
    - port: 80
      targetPort: http
