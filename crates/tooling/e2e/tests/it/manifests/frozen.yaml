# A Pod whose processes leave its cgroup, write to the claim `counter`, and wait on connections.
apiVersion: v1
kind: ConfigMap
metadata: {name: frozen}
data:
  # Each line has 32 bytes, so none spans two blocks of the volume.
  write: |
    n=0
    while [ -e /state/running ]; do
      printf '%-9s %010d %010d\n' $1 $EPOCHSECONDS $((n += 1)) >> /data/$1.lines
      sleep 0.1
    done
  # The file of a connection stays empty until its read returns.
  connect: |
    echo "cat > /dev/null 2> /state/$1.connection; echo ended >> /state/$1.connection" > /state/$1.sh
    until [ -e /state/$1.connection ]; do nc $2 $3 -e sh /state/$1.sh; sleep 1; done
---
apiVersion: v1
kind: Service
metadata: {name: frozen}
spec: {selector: {app: frozen}, ports: [{port: 7000}]}
---
apiVersion: v1
kind: Service
metadata: {name: outside}
spec: {ports: [{port: 7000}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: outside, labels: {kubernetes.io/service-name: outside}}
addressType: IPv4
ports: [{port: OUTSIDE_PORT}]
endpoints: [{addresses: [10.0.2.2]}]
---
apiVersion: v1
kind: Pod
metadata: {name: frozen, labels: {app: frozen}}
spec:
  terminationGracePeriodSeconds: 0
  hostPID: true
  containers:
    - name: main
      image: POD_IMAGE
      command: [sleep, "9999"]
      securityContext: {privileged: true}
      volumeMounts:
        - {name: scripts, mountPath: /scripts}
        - {name: state, mountPath: /state}
        - {name: data, mountPath: /data}
  volumes:
    - {name: scripts, configMap: {name: frozen}}
    - {name: state, emptyDir: {}}
    - {name: data, persistentVolumeClaim: {claimName: counter}}
