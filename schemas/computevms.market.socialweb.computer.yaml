# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-22253a6d.computevms.market.socialweb.computer
spec:
  group: market.socialweb.computer
  names:
    categories:
    - market
    kind: ComputeVM
    listKind: ComputeVMList
    plural: computevms
    singular: computevm
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.requester"
      name: Requester
      type: string
    - jsonPath: ".status.phase"
      name: Phase
      type: string
    - jsonPath: ".status.cpus"
      name: CPUs
      type: integer
    - jsonPath: ".status.memoryMib"
      name: Memory-MiB
      type: integer
    - jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "A VM that this bidder runs for a requester."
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
