# Copies the secret apps/db from the cluster's vault into the Secret db. Create the secret with:
#
#   socialweb-computer secret put CLUSTER apps/db --from-literal user=app --from-file password=-
apiVersion: external-secrets.io/v1
kind: ClusterSecretStore
metadata:
  name: vault
spec:
  provider:
    vault:
      server: cluster
---
apiVersion: external-secrets.io/v1
kind: ExternalSecret
metadata:
  name: db
spec:
  refreshInterval: 1h
  secretStoreRef:
    kind: ClusterSecretStore
    name: vault
  target:
    name: db
    creationPolicy: Owner
    template:
      mergePolicy: Merge
      data:
        # urlquery encodes a space as "+", which is a literal plus sign in this part of a URL.
        url: postgres://{{ .user }}:{{ .password | urlquery | replace "+" "%20" }}@db:5432/app
  data:
    - secretKey: user
      remoteRef: {key: apps/db, property: user}
    - secretKey: password
      remoteRef: {key: apps/db, property: password}
