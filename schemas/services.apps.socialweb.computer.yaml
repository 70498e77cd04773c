# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-46a2189c.services.apps.socialweb.computer
spec:
  group: apps.socialweb.computer
  names:
    categories:
    - applications
    kind: Service
    listKind: ServiceList
    plural: services
    shortNames:
    - appsvc
    singular: service
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".spec.component"
      name: Component
      type: string
    - jsonPath: ".spec.protocol"
      name: Protocol
      type: string
    - jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "An API of a Component. Its root reverts edits."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "An API that a component serves."
          properties:
            component:
              description: "The name of the Component."
              type: string
            protocol:
              description: "The application protocol, such as Kubernetes, XRPC or HTTP."
              type: string
          required:
          - component
          - protocol
          type: object
        status:
          description: "The observed state of a Service."
          properties:
            endpoints:
              description: "The bound addresses of the Service's Exposures."
              items:
                type: string
              type: array
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
