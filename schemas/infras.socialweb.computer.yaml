# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-1ae4581d.infras.socialweb.computer
spec:
  group: socialweb.computer
  names:
    kind: Infra
    listKind: InfraList
    plural: infras
    singular: infra
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.phase"
      name: Phase
      type: string
    - jsonPath: ".status.readyContracts"
      name: Ready
      type: string
    - jsonPath: ".status.conditions[?(@.type==\"Synced\")].status"
      name: Synced
      type: string
    - jsonPath: ".status.record.uri"
      name: Record
      priority: 1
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
      description: "VMs to rent from the compute market. It is published in the owner's repository."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The VMs to rent. All of it is public."
          properties:
            clusterRef:
              description: "The cluster whose rented nodes the record lists. The object then has no contracts, and sync acts as Publish."
              properties:
                name:
                  description: "The name of a Cluster in this workspace."
                  type: string
              required:
              - name
              type: object
            contracts:
              description: "The VMs, at most 64."
              items:
                description: "One VM."
                properties:
                  agent:
                    description: "A program that the VM runs when it is started."
                    properties:
                      command:
                        description: "A shell command. It is required and public."
                        type: string
                      envFile:
                        description: "The path of a file in the VM with environment variables, usually one of its secrets."
                        type: string
                      start:
                        description: "Starts the agent when the VM is ready. It can be set while the VM runs. Clearing it stops nothing."
                        type: boolean
                    type: object
                  association:
                    description: "Lets the VM rent further VMs as an agent of the owner."
                    properties:
                      fromGuest:
                        description: "Whether the agent is the account that the VM reports. It requires an EphemeralInfra."
                        type: boolean
                      nestedRequester:
                        description: "Adds a requester that rents one further VM when it is started. It requires fromGuest."
                        properties:
                          start:
                            description: "Starts the requester when the VM is ready. It can be set while the VM runs. Clearing it stops nothing."
                            type: boolean
                        type: object
                      refFile:
                        description: "Only the default, /etc/socialweb-computer/association-ref, is supported, and only with fromGuest."
                        type: string
                      subject:
                        description: "The DID of an existing account, instead of fromGuest. It requires an EphemeralInfra."
                        type: string
                    type: object
                  bidderDids:
                    description: "If not empty, only these bidders can win."
                    items:
                      type: string
                    type: array
                  computeKind:
                    description: "vm, the default, or vm-arm64."
                    type: string
                  cpus:
                    description: "The number of CPUs. Defaults to 1."
                    format: uint32
                    type: integer
                  denyBidderDids:
                    description: "Bidders that cannot win."
                    items:
                      type: string
                    type: array
                  disk:
                    description: "The disk size. Defaults to 10G."
                    type: string
                  guestTools:
                    description: "The programs that the bidder must install in /usr/local/bin."
                    items:
                      type: string
                    type: array
                  mem:
                    description: "The memory size, such as 512M or 4G. Defaults to 1G."
                    type: string
                  name:
                    description: "A DNS label that is unique in the list."
                    type: string
                  net:
                    description: "Network access for the compute kind deno. Not supported."
                    x-kubernetes-preserve-unknown-fields: true
                  policy:
                    description: "The name of a built-in market policy, or a policy workflow in YAML."
                    type: string
                  policyArgs:
                    description: "The arguments of the policy, as the text of a JSON object."
                    type: string
                  releaseRequestedAt:
                    description: "A later time repeats the release of a contract in the state released."
                    type: string
                  sshAuthorizedKeys:
                    description: "OpenSSH public keys that may log in as root."
                    items:
                      type: string
                    type: array
                  state:
                    description: "Only a contract in the state requested has a VM. An object defaults to staged."
                    enum:
                    - staged
                    - requested
                    - released
                    - Staged
                    - Requested
                    - Released
                    type: string
                  terminal:
                    description: "Whether the VM serves a terminal in the web console."
                    type: boolean
                  tunnels:
                    description: "Ports of the VM that get a public URL or a WebRTC tunnel."
                    items:
                      description: "A tunnel to one port."
                      properties:
                        port:
                          description: "The port on the VM's loopback interface."
                          format: uint16
                          type: integer
                        server:
                          description: |-
                            The URL of the opentunnel server or ingress relay. Defaults to the gateway's ingress relay. Without one, the
                            transport opentunnel uses opentunnel.xyz.
                          type: string
                        shell:
                          description: "Not supported. Use the contract's field terminal."
                          properties:
                            envFile:
                              description: "The path of a file with environment variables."
                              type: string
                          type: object
                        tag:
                          description: "A DNS label of up to 32 characters, under which the VM reports the tunnel's address."
                          type: string
                        transport:
                          description: |-
                            With webrtc, the owner reaches any TCP port. With opentunnel, an HTTP port gets a public URL from the server.
                            By default, it gets one from an ingress relay.
                          type: string
                      required:
                      - tag
                      - port
                      type: object
                    type: array
                  userData:
                    description: "A cloud-config of up to 64 KiB. It is public and must not contain secrets."
                    type: string
                  vmName:
                    description: "The public name of the VM. Defaults to a random name."
                    type: string
                  vmReadyTimeoutSec:
                    description: "How long the VM may take to become ready after the bidder has confirmed the rental."
                    format: uint32
                    type: integer
                required:
                - name
                - state
                type: object
              type: array
              x-kubernetes-list-map-keys:
              - name
              x-kubernetes-list-type: map
            description:
              description: "A text for people."
              type: string
            nodes:
              description: "Not supported; remove it, because a cluster rents its own nodes; spec.clusterRef publishes them."
              x-kubernetes-preserve-unknown-fields: true
            record:
              description: "Not supported; remove it, because the gateway publishes each object in its owner's repository."
              x-kubernetes-preserve-unknown-fields: true
            secrets:
              description: "The secrets of the contracts. They are not published. With any, sync acts as Publish."
              items:
                description: "The secrets of one contract."
                properties:
                  contract:
                    description: "The name of the contract."
                    type: string
                  secretsRef:
                    description: "The source of the VM's secret files."
                    properties:
                      directory:
                        description: |-
                          The directory of the VM in which each key becomes a file. Without it, the key bundle must hold a JSON list of
                          files, each with a path, a value and optionally a mode.
                        type: string
                      mount:
                        description: "The name of the Cluster in this workspace whose vault has the secret."
                        type: string
                      name:
                        description: "The name of the Secret."
                        type: string
                      namespace:
                        description: "The namespace of the Secret. Defaults to default."
                        type: string
                      path:
                        description: "The path of the secret in that vault."
                        type: string
                      sealed:
                        description: "Whether a VM that cannot reach the gateway may get the files in a public record, encrypted to its key."
                        type: boolean
                    type: object
                required:
                - contract
                - secretsRef
                type: object
              type: array
              x-kubernetes-list-map-keys:
              - contract
              x-kubernetes-list-type: map
            sync:
              default: Both
              description: "With Both, changes to the record also change this object. With Publish, they do not."
              enum:
              - Both
              - Publish
              type: string
          type: object
        status:
          description: "The observed state."
          properties:
            conditions:
              description: "Ready, Synced, and SecretsApplied if a VM has secrets."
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
            contracts:
              description: "The contracts of the spec, and removed ones whose VM is still being released."
              items:
                description: "The observed state of one contract."
                properties:
                  addresses:
                    description: "The addresses that the VM has reported."
                    items:
                      description: "An address of a VM."
                      properties:
                        address:
                          description: "An iroh ticket or a URL."
                          type: string
                        tag:
                          description: "The tag of a tunnel. The address of the SSH server has none."
                          type: string
                      required:
                      - address
                      type: object
                    type: array
                  attempt:
                    description: "The current attempt to rent the VM."
                    properties:
                      failures:
                        description: "The number of earlier attempts that found no bidder."
                        format: uint32
                        type: integer
                      finished:
                        description: "Whether the attempt is over."
                        type: boolean
                      retryAt:
                        description: "The time of the next attempt."
                        type: string
                      settingsHash:
                        description: "The hash of the VM's settings at the start."
                        type: string
                      startedAt:
                        description: "The start of the attempt. The rental has it as a label."
                        type: string
                    required:
                    - startedAt
                    - settingsHash
                    - failures
                    - finished
                    type: object
                  expiresAt:
                    description: |-
                      The time at which the VM and its disk are deleted: the object's deadline, or the end of the contract with the
                      bidder if that is earlier.
                    type: string
                  message:
                    description: "An explanation of the phase."
                    type: string
                  name:
                    description: "The name of the contract."
                    type: string
                  phase:
                    description: "The phase."
                    enum:
                    - staged
                    - requesting
                    - deployed
                    - releasing
                    - released
                    - failed
                    type: string
                  receipt:
                    description: "The AT URI of the bidder's receipt."
                    type: string
                  releaseRequestedAt:
                    description: "The value of the spec's field when the release was last sent."
                    type: string
                  rental:
                    description: "The name of the VM in the `vm` commands."
                    type: string
                  secretsVersion:
                    description: "The version of the secret that the VM has last confirmed. For a Secret, it is the resourceVersion."
                    type: string
                  winner:
                    description: "The DID of the bidder that has won."
                    type: string
                required:
                - name
                - phase
                type: object
              type: array
            endReason:
              description: "The reason that the object has ended or is ending."
              enum:
              - deleted
              - complete
              - deadline
              type: string
            endedAt:
              description: "The time at which the last VM was released after the end."
              type: string
            expiresAt:
              description: "The time at which an EphemeralInfra ends."
              type: string
            message:
              description: "The first problem, if there is one."
              type: string
            observedGeneration:
              description: "The generation of the spec that this status describes."
              format: int64
              type: integer
            phase:
              description: "A summary of the contracts."
              enum:
              - pending
              - staged
              - deploying
              - deployed
              - releasing
              - released
              - degraded
              - ending
              - deleting
              - ended
              type: string
            readyContracts:
              description: "The number of deployed contracts, and of requested ones, such as 1/2."
              type: string
            record:
              description: "The record in the owner's repository."
              properties:
                claimed:
                  description: "Whether the owner's index names this gateway as the record's writer. The gateway rents only while it does."
                  type: boolean
                closed:
                  description: "Whether the gateway has finished with the record, and no longer reads it."
                  type: boolean
                pendingHash:
                  description: "The hash of the spec in a write of the record that has failed, and may have been applied."
                  type: string
                syncedHash:
                  description: "The hash of the spec when the object and the record were last equal."
                  type: string
                uri:
                  description: "The AT URI of the record."
                  type: string
                writtenAt:
                  description: "The time at which the gateway last wrote the record's status."
                  type: string
              required:
              - claimed
              - closed
              type: object
            startedAt:
              description: "The creation time of the record, or of the object if that is earlier. The time limit counts from it."
              type: string
          required:
          - phase
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
