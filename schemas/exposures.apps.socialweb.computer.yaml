# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-e29669c3.exposures.apps.socialweb.computer
spec:
  group: apps.socialweb.computer
  names:
    categories:
    - applications
    kind: Exposure
    listKind: ExposureList
    plural: exposures
    singular: exposure
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".spec.service"
      name: Service
      type: string
    - jsonPath: ".spec.transport"
      name: Transport
      type: string
    - jsonPath: ".status.address"
      name: Address
      type: string
    - jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "A listener for a Service. Its root reverts edits."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "A listener for a Service."
          properties:
            listen:
              description: "The requested TCP address. If it is absent or has port 0, the process chooses the port."
              type: string
            relay:
              description: "The URL of the relay, if the transport is IngressRelay."
              type: string
            service:
              description: "The name of the Service."
              type: string
            transport:
              description: "How clients connect."
              enum:
              - TCP
              - Iroh
              - IngressRelay
              type: string
          required:
          - service
          - transport
          type: object
        status:
          description: "The observed state of an Exposure."
          properties:
            address:
              description: "The socket address that the listener has bound, the ticket of an iroh endpoint, or the URL at an ingress relay."
              type: string
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
