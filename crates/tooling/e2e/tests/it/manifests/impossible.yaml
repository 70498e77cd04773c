# Requests more CPU than any node has.
apiVersion: v1
kind: Pod
metadata:
  name: impossible
spec:
  containers:
    - name: main
      image: localhost/busybox:1
      resources:
        requests: {cpu: "4000"}
