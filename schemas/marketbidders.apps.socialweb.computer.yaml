# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-e26f5e6b.marketbidders.apps.socialweb.computer
spec:
  group: apps.socialweb.computer
  names:
    categories:
    - applications
    kind: MarketBidder
    listKind: MarketBidderList
    plural: marketbidders
    singular: marketbidder
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.phase"
      name: Phase
      type: string
    - jsonPath: ".status.readyComponents"
      name: Ready
      type: string
    - jsonPath: ".spec.capacity.cpus"
      name: CPUs
      type: integer
    - jsonPath: ".spec.capacity.memoryMiB"
      name: Memory-MiB
      type: integer
    - jsonPath: ".spec.policy.name"
      name: Policy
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
      description: "Rents out this host's VMs."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The desired state of a server that rents out this host's VMs."
          properties:
            capacity:
              description: "The total resources of all VMs. Lowering them stops no VM."
              properties:
                cpus:
                  description: "Virtual CPUs (--cpus)."
                  format: uint32
                  type: integer
                diskMiB:
                  description: "Disk space in MiB (--disk)."
                  format: uint32
                  type: integer
                memoryMiB:
                  description: "Memory in MiB (--memory)."
                  format: uint32
                  type: integer
              required:
              - cpus
              - memoryMiB
              - diskMiB
              type: object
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
            disabledLinks:
              default: []
              description: "The names of ComponentLinks to omit, such as bidder-to-repository."
              items:
                type: string
              type: array
            policy:
              description: "Decides which accounts may rent VMs (--policy)."
              properties:
                name:
                  description: "The name of a built-in policy, or the name under which the workflow appears in denials."
                  type: string
                workflow:
                  description: "The YAML text of a custom policy."
                  type: string
              required:
              - name
              type: object
            profile:
              description: "The settings that only the flags can change."
              properties:
                identity:
                  description: "How the bidder accesses its account."
                  enum:
                  - OAuth
                  - Password
                  - LocalRepository
                  type: string
                listen:
                  description: "The address of the sign-in page (--sign-in-port) or of the repository (--local-repository)."
                  type: string
              required:
              - identity
              type: object
            suspend:
              default: false
              description: "Stops the bidding and withdraws the offering. VMs keep running."
              type: boolean
          required:
          - capacity
          - policy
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
