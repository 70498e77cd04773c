# A web server that serves its ConfigMap, behind a Service.
apiVersion: v1
kind: ConfigMap
metadata:
  name: web
data:
  greeting: good morning
  index.html: |
    a page from a ConfigMap
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
spec:
  replicas: 1
  selector:
    matchLabels:
      app: web
  template:
    metadata:
      labels:
        app: web
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: localhost/busybox:1
          # -v logs each request.
          command: ["sh", "-c", "echo listening; exec httpd -f -v -p 8080 -h /www"]
          env:
            - name: GREETING
              valueFrom:
                configMapKeyRef:
                  name: web
                  key: greeting
          ports:
            - name: http
              containerPort: 8080
          readinessProbe:
            httpGet:
              path: /
              port: http
              httpHeaders:
                - name: Host
                  value: probe
            periodSeconds: 1
          volumeMounts:
            - name: page
              mountPath: /www
      volumes:
        - name: page
          configMap:
            name: web
---
apiVersion: v1
kind: Service
metadata:
  name: web
spec:
  selector:
    app: web
  ports:
    - port: 80
      targetPort: http
