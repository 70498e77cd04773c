# A bare Pod whose shell counts in memory, and writes the count to an emptyDir. One failed probe restarts it.
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: counter}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 32Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: counter}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: counter
      image: localhost/busybox:1
      command:
        - sh
        - -c
        - httpd -h /; while :; do n=$((n + 1)); echo $n > /scratch/new; mv /scratch/new /scratch/count; sleep 1; done
      livenessProbe: {httpGet: {port: 80, path: /scratch/count}, initialDelaySeconds: 5, periodSeconds: 1, timeoutSeconds: 15, failureThreshold: 1}
      volumeMounts: [{name: scratch, mountPath: /scratch}, {name: data, mountPath: /data}]
  volumes: [{name: scratch, emptyDir: {}}, {name: data, persistentVolumeClaim: {claimName: counter}}]
