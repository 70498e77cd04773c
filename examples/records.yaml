# Vouches for a bidder, and mirrors the account's vouches. See docs/guides/records.md.
apiVersion: socialweb.computer/v1alpha1
kind: AtprotoRecord
metadata:
  name: trust-host
spec:
  collection: sh.tangled.graph.vouch
  rkey: did:web:host.example.com
  record:
    kind: vouch
---
apiVersion: socialweb.computer/v1alpha1
kind: AtprotoRecordWatch
metadata:
  name: vouches
spec:
  collection: sh.tangled.graph.vouch
  match:
    - {fieldPath: kind, value: vouch}
