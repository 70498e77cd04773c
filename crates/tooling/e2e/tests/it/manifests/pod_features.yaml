# Uses several optional Pod fields, and prints their effects before it fails.
apiVersion: v1
kind: Pod
metadata: {name: fields}
spec:
  restartPolicy: Never
  hostNetwork: true
  hostAliases: [{ip: 192.0.2.1, hostnames: [aliased]}]
  securityContext:
    seccompProfile: {type: RuntimeDefault}
  volumes:
    - {name: settings, emptyDir: {}}
    - {name: tools, image: {reference: 'localhost/busybox:1'}}
  initContainers:
    - name: write-settings
      image: 'localhost/busybox:1'
      command: [sh, -c, "echo \"GREETING='hello'\" > /settings/env"]
      volumeMounts: [{name: settings, mountPath: /settings}]
  containers:
    - name: main
      image: 'localhost/busybox:1'
      terminationMessagePolicy: FallbackToLogsOnError
      resources: {requests: {cpu: 10m}, limits: {cpu: 1250m}}
      env:
        - {name: CPUS, valueFrom: {resourceFieldRef: {resource: limits.cpu}}}
        - {name: GREETING, valueFrom: {fileKeyRef: {volumeName: settings, path: env, key: GREETING}}}
      volumeMounts:
        - {name: tools, mountPath: /tools}
        - {name: tools, mountPath: /tools-bin, subPath: bin}
      command:
        - sh
        - -c
        - |
          echo "cpus=$CPUS greeting=$GREETING"
          grep -o -e localhost -e aliased /etc/hosts
          grep Seccomp: /proc/self/status
          ls /tools/bin/busybox /tools-bin/busybox
          touch /tools/new 2>&1
          exit 1
---
# Is resized and measured. The hostPath volume shows the cgroup of the whole Pod.
apiVersion: v1
kind: Pod
metadata: {name: resized}
spec:
  volumes: [{name: cgroups, hostPath: {path: /sys/fs/cgroup/pods}}]
  containers:
    - name: main
      image: 'localhost/busybox:1'
      command: [sh, -c, 'trap "exit 42" USR1; sleep 1000 & wait']
      lifecycle: {stopSignal: SIGUSR1}
      resources: {requests: {cpu: 100m, memory: 16Mi}, limits: {cpu: '2', memory: 64Mi}}
      volumeMounts: [{name: cgroups, mountPath: /pods}]
  os: {name: linux}
