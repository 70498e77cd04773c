# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-bad329d7.computecontracts.market.socialweb.computer
spec:
  group: market.socialweb.computer
  names:
    categories:
    - market
    kind: ComputeContract
    listKind: ComputeContractList
    plural: computecontracts
    singular: computecontract
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.outcome"
      name: Outcome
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
      description: "The rental of one VM from the compute market."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The operator's instructions."
          properties:
            release:
              description: "Ends the contract and destroys its VM. This cannot be undone."
              type: boolean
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
