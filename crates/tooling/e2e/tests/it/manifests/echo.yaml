# Says what it is told, until it is told no more.
apiVersion: v1
kind: Pod
metadata:
  name: echo
spec:
  restartPolicy: Never
  containers:
    - name: echo
      image: localhost/busybox:1
      command: ["cat"]
      stdin: true
      stdinOnce: true
