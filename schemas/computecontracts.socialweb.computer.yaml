# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-536eaf15.computecontracts.socialweb.computer
spec:
  group: socialweb.computer
  names:
    kind: ComputeContract
    listKind: ComputeContractList
    plural: computecontracts
    shortNames:
    - contract
    - contracts
    singular: computecontract
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.phase"
      name: Phase
      type: string
    - jsonPath: ".status.conditions[?(@.type==\"SecretsApplied\")].reason"
      name: Secrets
      type: string
    - jsonPath: ".status.expiresAt"
      name: Expires
      type: string
    - jsonPath: ".status.winner"
      name: Winner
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
      description: "One VM to rent from the compute market."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The VM to rent. Its settings are published in the request for bids."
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
            net:
              description: "Network access for the compute kind deno. Not supported."
              x-kubernetes-preserve-unknown-fields: true
            policy:
              description: "The name of a built-in market policy, or a policy workflow in YAML."
              type: string
            policyArgs:
              description: "The arguments of the policy, as the text of a JSON object."
              type: string
            release:
              description: "Releases the VM and deletes its disk. Setting it to false again rents a new VM."
              type: boolean
            secretsRef:
              description: "The source of the VM's secret files. It is not published."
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
            sshAuthorizedKeys:
              description: "OpenSSH public keys that may log in as root."
              items:
                type: string
              type: array
            terminal:
              description: "Whether the VM serves a terminal in the web console."
              type: boolean
            ttlSeconds:
              description: "The time from creation until the VM is released. At least 60."
              format: uint32
              type: integer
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
          type: object
        status:
          description: "The observed state."
          properties:
            addresses:
              description: "The addresses of the VM's SSH server and tunnels."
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
            conditions:
              description: "Ready, and SecretsApplied if the VM has secrets."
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
            endReason:
              description: "Set once the object has reached its time limit or has been deleted."
              enum:
              - deleted
              - complete
              - deadline
              type: string
            expiresAt:
              description: "The time at which the VM and its disk are deleted."
              type: string
            message:
              description: "An explanation of the phase."
              type: string
            observedGeneration:
              description: "The generation of the spec that this status describes."
              format: int64
              type: integer
            phase:
              description: "The phase. In Held, the VM is ready."
              enum:
              - Pending
              - Requesting
              - Held
              - Releasing
              - Released
              - Failed
              type: string
            receipt:
              description: "The AT URI of the winner's receipt."
              type: string
            rental:
              description: "The name of the VM in the vm commands."
              type: string
            secretsVersion:
              description: "The version of the secret that the VM has last confirmed. For a Secret, it is the resourceVersion."
              type: string
            winner:
              description: "The DID of the winning bidder."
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
