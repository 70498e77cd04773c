apiVersion: v1
kind: Pod
metadata: {name: tools}
spec:
  terminationGracePeriodSeconds: 0
  hostPID: true
  containers:
    - name: privileged
      image: TOOLS_IMAGE
      command: [busybox, sleep, '1000']
      securityContext: {privileged: true}
      volumeMounts:
        - {name: modules, mountPath: /lib/modules, readOnly: true}
        - {name: machine-id, mountPath: /etc/machine-id}
        - {name: shared, mountPath: /bidirectional, mountPropagation: Bidirectional}
        - {name: shared, mountPath: /from-node, mountPropagation: HostToContainer}
        - {name: kept, mountPath: /kept}
    - name: unprivileged
      image: TOOLS_IMAGE
      command: [busybox, sleep, '1000']
      securityContext: {capabilities: {add: [NET_ADMIN]}}
      volumeMounts:
        - {name: tun, mountPath: /dev/net/tun}
        - {name: shared, mountPath: /from-node, mountPropagation: HostToContainer}
        - {name: shared, mountPath: /private}
  volumes:
    - {name: modules, hostPath: {path: /lib/modules, type: Directory}}
    - {name: machine-id, hostPath: {path: /etc/machine-id, type: File}}
    - {name: tun, hostPath: {path: /dev/net/tun, type: CharDevice}}
    - {name: kept, hostPath: {path: /run/kept}}
    - {name: shared, emptyDir: {}}
---
# Leaves a mount of the node's files in a volume that is deleted with the Pod.
apiVersion: v1
kind: Pod
metadata: {name: mounter}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: mounter
      image: TOOLS_IMAGE
      command: [busybox, sh, -ec, 'mkdir /scratch/leftover; mount --bind /kept /scratch/leftover; touch /kept/file; sleep 1000']
      securityContext: {privileged: true}
      volumeMounts:
        - {name: kept, mountPath: /kept}
        - {name: scratch, mountPath: /scratch, mountPropagation: Bidirectional}
  volumes:
    - {name: kept, hostPath: {path: /run/kept}}
    - {name: scratch, emptyDir: {}}
