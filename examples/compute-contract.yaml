# Rents one VM, and writes each key of the Secret app to a file in /etc/app. See docs/guides/infra.md.
apiVersion: socialweb.computer/v1alpha1
kind: ComputeContract
metadata:
  name: web
spec:
  cpus: 1
  mem: 1G
  secretsRef: {name: app, directory: /etc/app}
