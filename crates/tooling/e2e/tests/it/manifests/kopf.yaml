# An operator that copies the text of a Memo into its status, and holds a finalizer on it. It has no readiness probe.
apiVersion: v1
kind: ConfigMap
metadata: {name: operator}
data:
  memos.py: |
    import kopf

    @kopf.on.create("memos")
    def create(name, spec, patch, **_):
        print("created", name, flush=True)
        patch.status["text"] = spec["text"]

    @kopf.on.delete("memos")
    def delete(name, **_):
        print("deleted", name, flush=True)
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: operator}
spec:
  selector: {matchLabels: {app: operator}}
  template:
    metadata: {labels: {app: operator}}
    spec:
      volumes: [{name: source, configMap: {name: operator}}]
      containers:
        - name: operator
          image: IMAGE
          command: [python3, -m, kopf, run, --standalone, --all-namespaces, /source/memos.py]
          env: [{name: PYTHONPATH, value: /opt/kopf}, {name: USER, value: operator}]
          volumeMounts: [{name: source, mountPath: /source}]
