# A Pod that mounts the node's logs as a log collector does, and relays its port 8443 to the kubelet port.
apiVersion: apps/v1
kind: Deployment
metadata: {name: collector}
spec:
  selector: {matchLabels: {app: collector}}
  template:
    metadata:
      labels: {app: collector}
      # Outside a DaemonSet, a hostPath volume keeps the cluster awake.
      annotations: {cluster-autoscaler.kubernetes.io/safe-to-evict: "true"}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - name: main
        image: localhost/busybox:1
        command: [nc, -ll, -p, "8443", -e, nc, $(NODE_IP), "10250"]
        env: [{name: NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}]
        resources: {requests: {cpu: 10m}, limits: {cpu: 900m, memory: 64Mi}}
        readinessProbe: {tcpSocket: {port: 8443}, periodSeconds: 2, timeoutSeconds: 10}
        volumeMounts: [{name: logs, mountPath: /var/log, readOnly: true}, {name: data, mountPath: /data}]
      volumes:
      - {name: logs, hostPath: {path: /var/log}}
      - {name: data, persistentVolumeClaim: {claimName: data}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: failing}
spec:
  restartPolicy: Never
  containers:
  - name: main
    image: localhost/busybox:1
    command: [sh, -c, "echo first; printf last; exit 1"]
    terminationMessagePolicy: FallbackToLogsOnError
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: scraper}
rules: [{apiGroups: [""], resources: [nodes/metrics], verbs: [get]}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: scraper}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: scraper}
subjects: [{kind: ServiceAccount, name: default, namespace: default}]
