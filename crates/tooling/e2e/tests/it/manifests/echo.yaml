# Copies stdin to stdout until stdin closes.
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
