# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-bc7974bd.nodeclaims.socialweb.computer
spec:
  group: socialweb.computer
  names:
    kind: NodeClaim
    listKind: NodeClaimList
    plural: nodeclaims
    singular: nodeclaim
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - description: "The cluster that the node is for."
      jsonPath: ".spec.clusterName"
      name: Cluster
      type: string
    - description: "Name of the Node."
      jsonPath: ".spec.nodeName"
      name: Node
      type: string
    - description: "Lifecycle phase of the claim."
      jsonPath: ".status.phase"
      name: Phase
      type: string
    - description: "Time since the object was created."
      jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "A request for a machine that joins a cluster as a node. It is stored in the same workspace as the `Cluster`."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The requested machine."
          properties:
            clusterName:
              description: "Name of the `Cluster` in the same workspace."
              type: string
            cpus:
              description: "Virtual CPUs."
              format: int32
              type: integer
            diskMiB:
              description: "Disk, MiB. The provider chooses if this is absent."
              format: int32
              type: integer
            logicalCluster:
              description: "Logical cluster that the node joins."
              type: string
            memoryMiB:
              description: "Memory, MiB."
              format: int32
              type: integer
            nodeName:
              description: "Name of the Node object."
              type: string
            podCidr:
              description: "The node's Pod CIDR."
              type: string
          required:
          - clusterName
          - logicalCluster
          - nodeName
          - podCidr
          - cpus
          - memoryMiB
          type: object
        status:
          default:
            declined: false
            phase: Pending
          description: "Observed state."
          properties:
            conditions:
              description: "Conditions: `Accepted`, `Joined`."
              items:
                description: "Condition contains details for one aspect of the current state of this API Resource."
                properties:
                  lastTransitionTime:
                    description: "lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable."
                    format: date-time
                    type: string
                  message:
                    description: "message is a human readable message indicating details about the transition. This may be an empty string."
                    type: string
                  observedGeneration:
                    description: "observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance."
                    format: int64
                    type: integer
                  reason:
                    description: "reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty."
                    type: string
                  status:
                    description: "status of the condition, one of True, False, Unknown."
                    type: string
                  type:
                    description: "type of condition in CamelCase or in foo.example.com/CamelCase."
                    type: string
                required:
                - lastTransitionTime
                - message
                - reason
                - status
                - type
                type: object
              type: array
              x-kubernetes-list-map-keys:
              - type
              x-kubernetes-list-type: map
            declined:
              default: false
              description: "Whether the claim failed because the provider declined it. The scaler then backs off."
              type: boolean
            message:
              description: "Human-readable reason for the phase."
              type: string
            nodeExpiry:
              description: "Unix time at which the provider reclaims the machine, or 0 for never. Absent if unknown."
              format: int64
              type: integer
            phase:
              default: Pending
              description: Phase.
              enum:
              - Pending
              - Provisioning
              - Joined
              - Failed
              - Releasing
              type: string
            provider:
              description: "The provider that accepted the claim."
              type: string
            rental:
              description: "The bids and progress, if the machine is rented from the compute market."
              properties:
                bids:
                  description: "The response of each bidder."
                  items:
                    description: "A bidder's response to a request for a VM."
                    properties:
                      bidder:
                        description: "The bidder's DID."
                        type: string
                      cost:
                        description: "The price, or 0 for a free bid."
                        format: int64
                        type: integer
                      message:
                        description: "The reason for a refusal."
                        type: string
                      result:
                        description: |-
                          `Won`, `Offered`, `Denied` (by the cluster's policy), `Declined` (by the bidder), `Replaced` (it won but did not
                          confirm), or `Invited` (no response).
                        type: string
                    required:
                    - bidder
                    - result
                    type: object
                  type: array
                contract:
                  description: "Name of the `ComputeContract` object, which the server's operator can read."
                  type: string
                message:
                  description: "The cause of a failure, and how to fix it."
                  type: string
                node:
                  description: "Name of the Node."
                  type: string
                outcome:
                  description: "Why the rental ended, such as `Complete`, `NoBids`, `PolicyDenied` or `BidderLost`."
                  type: string
                steps:
                  description: "The steps so far, oldest first."
                  items:
                    description: "A step of a rental."
                    properties:
                      name:
                        description: "`Requested`, `Published`, `WinnerSelected`, `Accepted`, `Confirmed`, `Joined`, `Releasing` or `Released`."
                        type: string
                      time:
                        description: "When the step was reached."
                        format: date-time
                        type: string
                    required:
                    - name
                    - time
                    type: object
                  type: array
                winner:
                  description: "DID of the bidder whose bid was accepted."
                  type: string
              required:
              - node
              - contract
              type: object
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
