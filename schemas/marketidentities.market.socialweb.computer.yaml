# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-c5250233.marketidentities.market.socialweb.computer
spec:
  group: market.socialweb.computer
  names:
    categories:
    - market
    kind: MarketIdentity
    listKind: MarketIdentityList
    plural: marketidentities
    singular: marketidentity
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.did"
      name: DID
      type: string
    - jsonPath: ".status.handle"
      name: Handle
      type: string
    - jsonPath: ".status.role"
      name: Role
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
      description: "An account that trades on the compute market."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        status:
          description: "The state. The server reads it only at startup; do not edit it."
          type: object
          x-kubernetes-map-type: atomic
          x-kubernetes-preserve-unknown-fields: true
      type: object
    served: true
    storage: true
    subresources: {}
