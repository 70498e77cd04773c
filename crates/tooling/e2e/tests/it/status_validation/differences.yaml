# The writes that only one of the servers accepts, apart from violations of the published schemas.
# docs/reference/compatibility.md lists the same differences.
- kinds: [Job]
  cases: [suspended and complete without a start]
  accepted_here: true
  reason: A suspended Job has no start time, and the Job controller finishes it if its last Pod has already exited.
- kinds: [Deployment, ReplicaSet, ReplicationController, StatefulSet]
  cases: [scale with an invalid label]
  accepted_here: true
  reason: The labels and annotations of a Scale are discarded without being read.
- kinds: [ResourceClaim]
  cases: [administrative access]
  accepted_here: true
  reason: No component allocates devices, so adminAccess does not depend on a label of the Namespace.
- kinds: [Pod]
  cases: [binding to an invalid name, binding with an invalid annotation]
  accepted_here: false
  reason: A Binding is copied into the Pod, which must stay valid.
- kinds: [Node]
  cases: ["status.addresses[].address:"]
  accepted_here: false
  reason: An InternalIP or ExternalIP must be an IP address, because other nodes route to it.
- kinds: [CustomResourceDefinition]
  cases: [status.storedVersions, unknown stored version]
  accepted_here: false
  reason: A stored version must be in the spec. kube-apiserver checks this only at the next write to the spec.
- kinds: [Pod]
  cases:
    - ephemeral container with a resize policy
    - status.ephemeralContainerStatuses[].allocatedResourcesStatus
  accepted_here: true
  reason: An ephemeral container has no resources, so its resize policy and the health of its resources have no effect.
- kinds: [Service]
  cases: ["status.loadBalancer.ingress[].ipMode: empty"]
  accepted_here: true
  reason: An empty ipMode counts as absent.
- kinds: [ValidatingAdmissionPolicy]
  cases: ["status.typeChecking.expressionWarnings[].fieldRef: malformed"]
  accepted_here: false
  reason: A field reference must be in the subset of JSONPath that printer columns use.
- kinds: [Pod]
  cases:
    - "status.allocatedResources.*: malformed"
    - "status.nodeAllocatableResourceClaimStatuses[].resources.*: malformed"
    - "status.resources.limits.*: malformed"
    - "status.resources.requests.*: malformed"
  accepted_here: false
  reason: kube-apiserver 1.34 does not have these fields, and discards them.
