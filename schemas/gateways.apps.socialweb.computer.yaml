# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-93c3c33d.gateways.apps.socialweb.computer
spec:
  group: apps.socialweb.computer
  names:
    categories:
    - applications
    kind: Gateway
    listKind: GatewayList
    plural: gateways
    singular: gateway
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.phase"
      name: Phase
      type: string
    - jsonPath: ".status.readyComponents"
      name: Ready
      type: string
    - jsonPath: ".status.addresses.api"
      name: API
      type: string
    - jsonPath: ".status.addresses.gateway"
      name: Gateway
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
      description: "The server that hosts the clusters."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The desired state of the cluster server."
          properties:
            accountLimits:
              description: "The default limits of an account. Lowering one removes nothing. Removing the field restores the flags."
              properties:
                clusters:
                  description: "Clusters (--account-max-clusters)."
                  format: uint64
                  type: integer
                memoryMiB:
                  description: "The memory that the server holds for the account in MiB (--account-max-memory)."
                  format: uint32
                  type: integer
                nodes:
                  description: "Nodes in all clusters (--account-max-nodes)."
                  format: uint64
                  type: integer
                storedMiB:
                  description: "The size of stored objects in MiB (--account-max-stored-size)."
                  format: uint32
                  type: integer
                volumeMiB:
                  description: "The capacity of volumes and pushed images in MiB (--account-max-volume-size)."
                  format: uint32
                  type: integer
              required:
              - clusters
              - nodes
              - volumeMiB
              - storedMiB
              - memoryMiB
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
              description: "The names of ComponentLinks to omit, such as gateway-to-vault."
              items:
                type: string
              type: array
            profile:
              description: "The settings that only the flags can change."
              properties:
                gatewayListen:
                  description: "The address of the public API and web console (--gateway-listen)."
                  type: string
                ingressListen:
                  description: "The addresses of the Ingress proxy (--ingress-listen)."
                  items:
                    type: string
                  type: array
                link:
                  default: false
                  description: "Whether other hosts can reach the Kubernetes API over iroh (--link-relay)."
                  type: boolean
                listen:
                  description: "The address of the Kubernetes API (--listen). By default, the server chooses a port."
                  type: string
              type: object
            scaling:
              description: "The defaults and limits for the nodes of all clusters. Removing it restores the flags."
              properties:
                holdSeconds:
                  description: "How long an unneeded node is kept, unless its Cluster sets a time (--hold)."
                  format: uint32
                  type: integer
                maxNodeCpus:
                  description: "The maximum virtual CPUs of a new node (--max-node-cpus)."
                  format: uint32
                  type: integer
                maxNodeDiskMiB:
                  description: "The maximum disk of a new node in MiB (--max-node-disk)."
                  format: uint32
                  type: integer
                maxNodeMemoryMiB:
                  description: "The maximum memory of a new node in MiB (--max-node-memory)."
                  format: uint32
                  type: integer
              required:
              - holdSeconds
              - maxNodeCpus
              - maxNodeMemoryMiB
              - maxNodeDiskMiB
              type: object
            signIn:
              description: "The accounts that may use the web console, the gateway's API and SSH. Removing it restores the flags."
              properties:
                accounts:
                  default: []
                  description: "The handles or DIDs of the admitted accounts (--allow-account)."
                  items:
                    type: string
                  type: array
                anyone:
                  default: false
                  description: "Admits every account (--allow-anyone)."
                  type: boolean
                maxAccounts:
                  description: "The maximum number of accounts (--max-accounts)."
                  format: uint64
                  type: integer
                operators:
                  default: []
                  description: "Admits these accounts, and lets them manage all others (--operator-account)."
                  items:
                    type: string
                  type: array
                vouchedBy:
                  default: []
                  description: "Admits these accounts and those that they vouch for (--allow-vouched-by)."
                  items:
                    type: string
                  type: array
              required:
              - maxAccounts
              type: object
            suspend:
              default: false
              description: "Stops the server from starting or renting nodes. Existing nodes keep running, and are released as usual."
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
