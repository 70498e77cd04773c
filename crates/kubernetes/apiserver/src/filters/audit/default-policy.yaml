# The policy of the write log. Requests of in-process controllers never reach it.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
# Heartbeats, leader election, and what nodes report or renew.
- level: None
  verbs: [update, patch]
  resources: [{group: coordination.k8s.io, resources: [leases]}]
- level: None
  userGroups: ["system:nodes"]
  resources: [{group: "", resources: [nodes/status, pods/status, serviceaccounts/token]}]
- level: None
  verbs: [create, update, patch]
  resources: [{group: "", resources: [events]}, {group: events.k8s.io, resources: [events]}]
# Reviews are sent as writes, but store nothing.
- level: None
  resources:
  - {group: authentication.k8s.io, resources: [tokenreviews, selfsubjectreviews]}
  - group: authorization.k8s.io
    resources: [subjectaccessreviews, localsubjectaccessreviews, selfsubjectaccessreviews, selfsubjectrulesreviews]
- level: Metadata
  verbs: [create, update, patch, delete, deletecollection, post, put]
# A WebSocket starts with a GET, and so does the download of an export or a backup.
- level: Metadata
  resources: [{group: "", resources: [pods/exec, pods/attach, pods/portforward]}]
- level: Metadata
  nonResourceURLs: ["/transfers/*"]
