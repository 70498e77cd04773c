# Five CI jobs at once, each on a node of its own. Each builds an image and runs it with its own Docker daemon.
apiVersion: batch/v1
kind: Job
metadata:
  name: ci
spec:
  completions: 5
  parallelism: 5
  backoffLimit: 0
  template:
    metadata:
      labels: {app: ci}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - labelSelector:
                matchLabels: {app: ci}
              topologyKey: kubernetes.io/hostname
      initContainers:
        # A sidecar: the build starts once the probe has passed, and the daemon is stopped when the build exits.
        - name: dockerd
          image: docker:28-dind
          restartPolicy: Always
          args: [dockerd, --host=unix:///run/dind/docker.sock]
          securityContext:
            privileged: true
          # The request selects the node's size, so it includes the containers that the daemon starts.
          resources:
            requests: {cpu: 500m, memory: 768Mi}
          startupProbe:
            exec:
              command: [sh, -c, "test -S /run/dind/docker.sock && docker --host=unix:///run/dind/docker.sock version"]
            periodSeconds: 2
            timeoutSeconds: 120
            failureThreshold: 150
          volumeMounts:
            - {name: socket, mountPath: /run/dind}
      containers:
        - name: build
          image: docker:28-cli
          env:
            - {name: DOCKER_HOST, value: "unix:///run/dind/docker.sock"}
            - {name: DOCKER_BUILDKIT, value: "1"}
          workingDir: /workspace
          command:
            - sh
            - -ec
            - |
              cat > Dockerfile <<'END'
              FROM busybox:1.37
              RUN echo "hello from an image that this job built" > /greeting
              CMD cat /greeting && nslookup kubernetes.default.svc.cluster.local
              END
              docker build --tag app .
              docker run --rm app
          volumeMounts:
            - {name: socket, mountPath: /run/dind}
      volumes:
        - name: socket
          emptyDir: {}
