# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-9a5acb28.components.apps.socialweb.computer
spec:
  group: apps.socialweb.computer
  names:
    categories:
    - applications
    kind: Component
    listKind: ComponentList
    plural: components
    singular: component
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".spec.type"
      name: Type
      type: string
    - jsonPath: ".status.phase"
      name: Phase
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
      description: "A part of the server. Its root reverts edits."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The desired state of one part of a process."
          properties:
            bidder:
              description: "The settings of a Bidder."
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
              required:
              - capacity
              - policy
              type: object
            requester:
              description: "The settings of a Requester."
              properties:
                bidderCooldownSeconds:
                  description: "How long a cluster excludes a bidder whose node was lost (--market-bidder-cooldown)."
                  format: uint32
                  type: integer
                gracePeriodSeconds:
                  description: "How long a rented node may be unreachable before it is replaced (--market-grace-period)."
                  format: uint32
                  type: integer
              required:
              - gracePeriodSeconds
              - bidderCooldownSeconds
              type: object
            settings:
              additionalProperties:
                format: int64
                type: integer
              description: "The settings from the root's spec.components."
              type: object
            suspend:
              default: false
              description: "Whether the component declines new work."
              type: boolean
            type:
              description: "The code that the component runs."
              enum:
              - ApiServer
              - Vault
              - Nodes
              - Gateway
              - Ingress
              - Requester
              - Bidder
              - Repository
              - Plc
              - Pds
              - Relay
              - LinkRelay
              - Application
              - IngressRelay
              - SshGateway
              - Infra
              type: string
          required:
          - type
          type: object
        status:
          description: "The observed state of a Component."
          properties:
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
              description: "The reason why the component is not ready."
              type: string
            phase:
              description: "A summary of the state."
              enum:
              - Starting
              - Running
              - Suspended
              - Degraded
              - Stopped
              type: string
          required:
          - phase
          - conditions
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
