# A Job, a Pod with init containers, and a Pod with lifecycle hooks.
apiVersion: batch/v1
kind: Job
metadata:
  name: count
spec:
  template:
    spec:
      restartPolicy: Never
      containers:
        - name: count
          image: localhost/busybox:1
          command: ["seq", "3"]
---
apiVersion: v1
kind: Pod
metadata:
  name: steps
spec:
  restartPolicy: Never
  initContainers:
    - name: first
      image: localhost/busybox:1
      command: ["sh", "-c", "echo -n first > /shared/steps"]
      volumeMounts: [{name: shared, mountPath: /shared}]
    - name: second
      image: localhost/busybox:1
      command: ["sh", "-c", "echo ' then second' >> /shared/steps"]
      volumeMounts: [{name: shared, mountPath: /shared}]
  containers:
    - name: last
      image: localhost/busybox:1
      command: ["cat", "/shared/steps"]
      volumeMounts: [{name: shared, mountPath: /shared}]
  volumes:
    - name: shared
      emptyDir: {}
---
apiVersion: v1
kind: Pod
metadata:
  name: hooks
spec:
  containers:
    - name: hooks
      image: localhost/busybox:1
      command:
        - sh
        - -c
        - trap 'echo "$(cat /shared/ending) ran first, then TERM"; exit 0' TERM; echo started; while true; do sleep 0.1; done
      lifecycle:
        postStart:
          exec: {command: ["sh", "-c", "echo begun > /shared/begun"]}
        preStop:
          exec: {command: ["sh", "-c", "echo preStop > /shared/ending"]}
      volumeMounts: [{name: shared, mountPath: /shared}]
  volumes:
    - name: shared
      emptyDir: {}
