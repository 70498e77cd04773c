# `binary` has the bytes 61 ff e9 62, and `nul` is "hunter" with a NUL byte.
apiVersion: v1
kind: Secret
metadata: {name: values}
data: {binary: Yf/pYg==, nul: aHVudGVyAA==}
---
# Becomes ready if the value is intact in its variable, argument, file and subPathExpr, and in the probe's variable.
apiVersion: v1
kind: Pod
metadata: {name: binary-value}
spec:
  volumes:
    - {name: values, secret: {secretName: values}}
    - {name: work, emptyDir: {}}
  containers:
    - name: main
      image: 'localhost/busybox:1'
      env: [{name: VALUE, valueFrom: {secretKeyRef: {name: values, key: binary}}}]
      volumeMounts:
        - {name: values, mountPath: /values}
        - {name: work, mountPath: /work}
        - {name: work, mountPath: /part, subPathExpr: '$(VALUE)'}
      command:
        - sh
        - -exc
        - |
          expected=`printf 'a\377\351b'`
          test "$VALUE" = "$expected"
          test "$1" = "$expected"
          test "`cat /values/binary`" = "$expected"
          touch "/work/$expected/checked"
          exec sleep 1000
      args: [sh, '$(VALUE)']
      readinessProbe:
        exec: {command: [sh, -c, 'test -e "/work/$VALUE/checked"']}
        periodSeconds: 2
        timeoutSeconds: 60
---
apiVersion: v1
kind: Pod
metadata: {name: nul-value}
spec:
  containers:
    - name: main
      image: 'localhost/busybox:1'
      command: [sleep, '1000']
      envFrom: [{secretRef: {name: values}}]
