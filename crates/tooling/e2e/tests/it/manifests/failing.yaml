# Each Pod fails with a different reason, except the last, which is healthy.
apiVersion: v1
kind: Pod
metadata:
  name: no-image
spec:
  containers:
    - name: main
      image: localhost/no-such-image:1
---
apiVersion: v1
kind: Pod
metadata:
  name: crashing
spec:
  containers:
    - name: main
      image: localhost/busybox:1
      command: ["sh", "-c", "echo about to crash; exit 3"]
---
apiVersion: v1
kind: Pod
metadata:
  name: hungry
spec:
  restartPolicy: Never
  containers:
    - name: main
      image: localhost/busybox:1
      command: ["sh", "-c", "exec tail /dev/zero"]
      resources:
        limits: {memory: 16Mi}
---
apiVersion: v1
kind: Pod
metadata:
  name: unhealthy
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: main
      image: localhost/busybox:1
      command: ["sleep", "1000"]
      livenessProbe:
        exec: {command: ["cat", "/no/such/file"]}
        periodSeconds: 1
        failureThreshold: 2
---
apiVersion: v1
kind: Pod
metadata:
  name: probed
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: main
      image: localhost/busybox:1
      command: ["sh", "-c", "touch /tmp/ready; exec nc -ll -p 9000 -e cat"]
      startupProbe:
        exec: {command: ["cat", "/tmp/ready"]}
        periodSeconds: 1
        failureThreshold: 60
      livenessProbe:
        tcpSocket: {port: 9000}
        periodSeconds: 1
        failureThreshold: 10
      readinessProbe:
        tcpSocket: {port: 9000}
        periodSeconds: 1
