# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-9da3e995.clusterlinks.socialweb.computer
spec:
  group: socialweb.computer
  names:
    kind: ClusterLink
    listKind: ClusterLinkList
    plural: clusterlinks
    singular: clusterlink
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - description: "Whether the endpoint is connected to a relay."
      jsonPath: ".status.phase"
      name: Phase
      type: string
    - description: "The endpoint's public key."
      jsonPath: ".status.endpointId"
      name: Endpoint
      type: string
    - description: "The address that peers dial."
      jsonPath: ".status.ticket"
      name: Ticket
      priority: 1
      type: string
    - description: "Time since the object was created."
      jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: |-
        An iroh endpoint that forwards connections to a service of this server. The server writes this object at startup
        and never reads its settings from it.
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The forwarded service."
          properties:
            service:
              description: "`apiserver`, the Kubernetes API of all clusters."
              type: string
            targetPort:
              description: "The service's TCP port on the server's host."
              format: int32
              type: integer
          required:
          - service
          - targetPort
          type: object
        status:
          default:
            endpointId: ""
            phase: Pending
            relays: []
            ticket: ""
          description: "Observed state."
          properties:
            endpointId:
              default: ""
              description: "The endpoint's Ed25519 public key, in hexadecimal."
              type: string
            phase:
              default: Pending
              description: Phase.
              enum:
              - Pending
              - Listening
              type: string
            relays:
              default: []
              description: "The URLs of the relay servers."
              items:
                type: string
              type: array
            ticket:
              default: ""
              description: "The address for `dumbpipe connect-tcp`. It changes only if the relays change."
              type: string
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
