# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-d586d800.clusters.socialweb.computer
spec:
  group: socialweb.computer
  names:
    kind: Cluster
    listKind: ClusterList
    plural: clusters
    shortNames:
    - vc
    singular: cluster
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - description: "Number of nodes."
      jsonPath: ".status.nodes"
      name: Nodes
      type: integer
    - description: "Name of the cluster on the server."
      jsonPath: ".status.logicalCluster"
      name: "Logical cluster"
      priority: 1
      type: string
    - description: "Time since the object was created."
      jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "A virtual Kubernetes cluster whose nodes are provisioned on demand."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          default:
            nodes: {}
          description: "Desired state."
          properties:
            market:
              description: "Selects the hosts that nodes are rented from."
              properties:
                bidders:
                  description: "If not empty, only the bidders with these DIDs can win."
                  items:
                    type: string
                  type: array
                deniedBidders:
                  description: "The DIDs of bidders that cannot win."
                  items:
                    type: string
                  type: array
                policy:
                  description: |-
                    The name of a built-in policy, or the YAML text of a workflow. It is published with each request. The default
                    requires the owner and the bidder to vouch for each other.
                  type: string
              type: object
            nodes:
              default: {}
              description: "Node scaling settings."
              properties:
                cloud:
                  description: "Set to true to run new nodes in the operator's cloud account. `provider` must then be absent or `local`."
                  type: boolean
                cpus:
                  description: "Virtual CPUs of a node. Default 1, or more if a Pod needs it."
                  format: int32
                  type: integer
                diskMiB:
                  description: "Disk of a node, MiB; at least 256, and capped by the server's limit. Default 20480, or more if a Pod needs it."
                  format: int32
                  type: integer
                holdSeconds:
                  description: "Seconds that a cluster or node must be idle before nodes are released. Default 120."
                  format: int32
                  type: integer
                max:
                  description: "Maximum number of nodes, at least 1. Default 10."
                  format: int32
                  type: integer
                memoryMiB:
                  description: "Memory of a node, MiB. Default 512, or more if a Pod needs it."
                  format: int32
                  type: integer
                podsPerNode:
                  description: "Target number of Pods per node. Default 8."
                  format: int32
                  type: integer
                provider:
                  description: "Where new nodes run: `local`, `market` or `local-first`."
                  type: string
              type: object
            running:
              description: |-
                Set to false to stop the cluster. It then has no nodes and refuses API requests, but keeps its objects and
                volumes. Default true.
              type: boolean
            sleep:
              description: "Stops or suspends the Pods of the cluster while it has no traffic."
              properties:
                afterSeconds:
                  description: |-
                    Seconds without traffic, running Jobs or open streams after which the nodes are released or suspended. By
                    default, the cluster never sleeps.
                  format: int32
                  type: integer
                discardEmptyDirs:
                  description: "Whether sleep may discard the data in `emptyDir` volumes. By default, a Pod with one on disk prevents sleep."
                  type: boolean
                exemptPaths:
                  description: "HTTP requests for these paths, or for paths below them, neither wake the cluster nor keep it awake. At most 32."
                  items:
                    type: string
                  type: array
                exemptUserAgents:
                  description: |-
                    HTTP requests whose `User-Agent` contains one of these strings, in any case, neither wake the cluster nor keep it
                    awake. At most 32.
                  items:
                    type: string
                  type: array
                mode:
                  description: |-
                    How the cluster sleeps: `stop` deletes the Pods and releases the nodes, and `suspend` saves the nodes to disk with
                    their Pods. Default `stop`.
                  type: string
                wakeOnWrites:
                  description: |-
                    Whether a write to a custom resource from outside the cluster, or a deletion that waits for an operator's
                    finalizer, wakes the cluster and keeps it awake. Default true.
                  type: boolean
                wakeSchedule:
                  description: "A cron schedule on which the cluster wakes, in UTC or after a prefix such as `TZ=Europe/Berlin`."
                  type: string
              type: object
            storage:
              description: "Limits on its persistent volumes."
              properties:
                limitMiB:
                  description: "Maximum total size of the provisioned volumes, MiB. The server's limit is the default and the maximum."
                  format: int32
                  type: integer
              type: object
          type: object
        status:
          default:
            phase: Initializing
          description: "Observed state."
          properties:
            blockedDestinations:
              description: "The most recent outside destinations to which the cluster's nodes have blocked a connection, as `host:port`."
              items:
                type: string
              type: array
            conditions:
              description: "Conditions: `Ready`, `Scaling`, `Asleep`, `WaitingForWebhooks`, `DiskLimited`, `CloudCost`."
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
            ingressUrl:
              description: "The URL of the cluster's subdomain, if the server serves Ingresses."
              type: string
            loadBalancers:
              description: "The public ports of the cluster's LoadBalancer Services."
              items:
                description: "A TCP port of the server that is forwarded to a LoadBalancer Service."
                properties:
                  namespace:
                    description: "The namespace of the Service."
                    type: string
                  port:
                    description: "The port on which the server listens."
                    format: int32
                    type: integer
                  service:
                    description: "The name of the Service."
                    type: string
                  servicePort:
                    description: "The port in the Service's spec."
                    format: int32
                    type: integer
                required:
                - namespace
                - service
                - servicePort
                - port
                type: object
              type: array
            logicalCluster:
              description: "Name of the logical cluster, unique on the server: its path is `/clusters/<name>`."
              type: string
            nodeExpiry:
              description: |-
                Unix time at which the provider reclaims the nodes, or 0 for never. If absent, the expiry is unknown and
                teardown is blocked.
              format: int64
              type: integer
            nodes:
              description: "Number of nodes."
              format: int32
              type: integer
            phase:
              default: Initializing
              description: Phase.
              enum:
              - Initializing
              - Ready
              - Draining
              type: string
            rentals:
              description: "The current and the most recent attempts to rent a node from the compute market, oldest first."
              items:
                description: "One attempt to rent a VM for a node."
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
              type: array
            sleep:
              description: "Present while the cluster is asleep or waking."
              properties:
                fingerprint:
                  description: "A checksum of the workloads' generations and the wake annotation at that time. A change wakes the cluster."
                  type: string
                phase:
                  description: Phase.
                  enum:
                  - Asleep
                  - Waking
                  - WakeFailed
                  type: string
                requiredPods:
                  additionalProperties:
                    format: int32
                    type: integer
                  description: "The number of ready Pods that each workload needs before the wake is complete."
                  type: object
                since:
                  description: "Unix time at which the sleep or the wake began."
                  format: int64
                  type: integer
              required:
              - phase
              - since
              - fingerprint
              type: object
            url:
              description: "The URL for clients."
              type: string
            volumes:
              description: "The size and the use of each volume."
              items:
                description: "The volume of a bound PersistentVolumeClaim."
                properties:
                  capacityBytes:
                    default: 0
                    description: "The size of the volume."
                    format: int64
                    type: integer
                  claim:
                    default: ""
                    description: "The name of the claim."
                    type: string
                  full:
                    description: "Present while it is nearly full and does not grow: the cause, and the remedy."
                    type: string
                  grows:
                    description: "Whether the server expands it before it is full."
                    type: boolean
                  namespace:
                    default: ""
                    description: "The namespace of the claim."
                    type: string
                  usedBytes:
                    description: "The size of its files, as a node has last reported it."
                    format: int64
                    type: integer
                  usedPercent:
                    description: "The used share of its space or of its inodes, whichever is greater."
                    format: int32
                    type: integer
                  volume:
                    default: ""
                    description: "The name of the PersistentVolume."
                    type: string
                type: object
              type: array
          type: object
      type: object
    served: true
    storage: true
    subresources:
      status: {}
