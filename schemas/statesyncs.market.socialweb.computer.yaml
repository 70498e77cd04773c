# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-b7e87513.statesyncs.market.socialweb.computer
spec:
  group: market.socialweb.computer
  names:
    categories:
    - market
    kind: StateSync
    listKind: StateSyncList
    plural: statesyncs
    singular: statesync
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.type"
      name: Type
      type: string
    - jsonPath: ".status.source"
      name: Source
      type: string
    - jsonPath: ".status.cursor"
      name: Cursor
      type: integer
    - jsonPath: ".status.message.reference.uri"
      name: Record
      type: string
    - jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "The position in an event stream, or a received message that awaits processing."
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
