# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-4203cac1.bids.market.socialweb.computer
spec:
  group: market.socialweb.computer
  names:
    categories:
    - market
    kind: Bid
    listKind: BidList
    plural: bids
    singular: bid
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.phase"
      name: Phase
      type: string
    - jsonPath: ".status.resources.cpus"
      name: CPUs
      type: integer
    - jsonPath: ".status.resources.memoryMib"
      name: Memory-MiB
      type: integer
    - jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "A bid on a request for a VM, and the resulting rental."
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
