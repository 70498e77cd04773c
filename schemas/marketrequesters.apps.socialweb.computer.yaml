# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-c4f5e15a.marketrequesters.apps.socialweb.computer
spec:
  group: apps.socialweb.computer
  names:
    categories:
    - applications
    kind: MarketRequester
    listKind: MarketRequesterList
    plural: marketrequesters
    singular: marketrequester
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.phase"
      name: Phase
      type: string
    - jsonPath: ".status.readyComponents"
      name: Ready
      type: string
    - jsonPath: ".spec.gracePeriodSeconds"
      name: Grace-seconds
      type: integer
    - jsonPath: ".status.message"
      name: Message
      priority: 1
      type: string
    - jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "Rents nodes from the compute market."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The desired state of the part of the server that rents nodes."
          properties:
            bidderCooldownSeconds:
              description: "How long a cluster excludes a bidder whose node was lost (--market-bidder-cooldown)."
              format: uint32
              type: integer
            components:
              additionalProperties:
                description: "The operator's changes to one Component."
                properties:
                  settings:
                    additionalProperties:
                      format: int64
                      type: integer
                    description: "The Component bidder has heartbeatIntervalSeconds and maxOpenBids, and infra has pollIntervalSeconds."
                    type: object
                  suspend:
                    default: false
                    description: "Makes the component decline new work. VMs keep running. The value false does not undo the root's suspension."
                    type: boolean
                type: object
              description: "Suspends or configures single Components, by name. `kubectl get components` lists them."
              type: object
            defaultNodeProvider:
              description: "The provider for accounts' clusters that choose none: local, market or local-first (--default-node-provider)."
              type: string
            disabledLinks:
              default: []
              description: "The names of ComponentLinks to omit, such as requester-to-repository."
              items:
                type: string
              type: array
            gracePeriodSeconds:
              description: "How long a rented node may be unreachable before it is replaced (--market-grace-period)."
              format: uint32
              type: integer
            maxVmsPerAccount:
              description: "The maximum number of plain VMs that one account rents at a time (--account-max-vms)."
              format: uint32
              type: integer
            profile:
              description: "The settings that only the flags can change."
              properties:
                bidWindowSeconds:
                  description: "How long to wait for bids (--market-bid-window)."
                  format: uint32
                  type: integer
                joinTimeoutSeconds:
                  description: "How long a rented VM may take to join its cluster (--market-join-timeout)."
                  format: uint32
                  type: integer
              required:
              - bidWindowSeconds
              - joinTimeoutSeconds
              type: object
            sources:
              description: "The servers and accounts through which new auctions find bidders. Removing it restores the flags."
              properties:
                bidders:
                  default: []
                  description: "The handles or DIDs of bidders to invite even if no relay lists them (--market-bidder)."
                  items:
                    type: string
                  type: array
                jetstreams:
                  default: []
                  description: "The URLs of Jetstream servers to stream records from, instead of the relays (--market-jetstream)."
                  items:
                    type: string
                  type: array
                relays:
                  default: []
                  description: "The URLs of the AT Protocol relays that list bidders and stream their records (--market-relay)."
                  items:
                    type: string
                  type: array
              type: object
            suspend:
              default: false
              description: "Stops new requests for VMs. Rented nodes keep running, and are released as usual."
              type: boolean
          required:
          - gracePeriodSeconds
          - bidderCooldownSeconds
          - profile
          type: object
        status:
          description: "The observed state of a root."
          properties:
            addresses:
              additionalProperties:
                type: string
              description: "The bound address of each Exposure."
              type: object
            conditions:
              description: "Ready and Suspended."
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
            message:
              description: "The reason why the root is not ready."
              type: string
            observedGeneration:
              description: "The generation of the spec that the components have applied."
              format: int64
              type: integer
            phase:
              description: "A summary of the conditions."
              enum:
              - Starting
              - Running
              - Suspended
              - Degraded
              - Stopped
              type: string
            readyComponents:
              description: "The number of ready components, and of all components, such as 3/4."
              type: string
            suspendedComponents:
              description: "The Components that are in the phase Suspended."
              items:
                type: string
              type: array
          required:
          - observedGeneration
          - phase
          - readyComponents
          - conditions
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
