# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-5f97b005.marketnetworks.apps.socialweb.computer
spec:
  group: apps.socialweb.computer
  names:
    categories:
    - applications
    kind: MarketNetwork
    listKind: MarketNetworkList
    plural: marketnetworks
    singular: marketnetwork
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.phase"
      name: Phase
      type: string
    - jsonPath: ".status.readyComponents"
      name: Ready
      type: string
    - jsonPath: ".status.addresses.pds"
      name: PDS
      type: string
    - jsonPath: ".status.message"
      name: Message
      priority: 1
      type: string
    - jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "A local compute market for development."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The desired state of a local market with its own AT Protocol servers."
          properties:
            profile:
              description: "The settings that are fixed when the network starts."
              properties:
                bidders:
                  description: "The handles of the bidders. Each has its own API server, which holds its MarketBidder."
                  items:
                    type: string
                  type: array
              required:
              - bidders
              type: object
            suspend:
              default: false
              description: "Suspends the network's Gateway, MarketRequester and MarketBidders."
              type: boolean
          required:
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
