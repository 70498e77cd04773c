# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-93439cdc.componentlinks.apps.socialweb.computer
spec:
  group: apps.socialweb.computer
  names:
    categories:
    - applications
    kind: ComponentLink
    listKind: ComponentLinkList
    plural: componentlinks
    singular: componentlink
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".spec.from"
      name: From
      type: string
    - jsonPath: ".spec.to"
      name: To
      type: string
    - jsonPath: ".status.accepted"
      name: Accepted
      type: boolean
    - jsonPath: ".status.message"
      name: Message
      priority: 1
      type: string
    - jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "Allows one Component to call another."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "Allows one component to call another."
          properties:
            from:
              description: "The name of the calling Component."
              type: string
            to:
              description: "The name of the called Component."
              type: string
          required:
          - from
          - to
          type: object
        status:
          description: "The observed state of a ComponentLink."
          properties:
            accepted:
              description: "Whether the link is in effect."
              type: boolean
            message:
              description: "The reason why the link is not accepted."
              type: string
          required:
          - accepted
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
