# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-e0595be2.takedowns.socialweb.computer
spec:
  group: socialweb.computer
  names:
    kind: Takedown
    listKind: TakedownList
    plural: takedowns
    singular: takedown
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - description: "The cluster that is offline."
      jsonPath: ".spec.logicalCluster"
      name: Cluster
      type: string
    - description: "The first host name that is offline."
      jsonPath: ".spec.hosts[0]"
      name: Host
      type: string
    - description: "The text that the owner sees."
      jsonPath: ".spec.reason"
      name: Reason
      type: string
    - description: "Time since the object was created."
      jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "Takes host names or a cluster offline until it is deleted. It has an effect only in the root workspace."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The host names or the cluster, and the reason."
          properties:
            hosts:
              description: "The host names that no cluster serves. `*.NAME` stands for the names one label below `NAME`."
              items:
                type: string
              type: array
            logicalCluster:
              description: "The `status.logicalCluster` of a Cluster that serves nothing and gets no nodes."
              type: string
            reason:
              description: "The text that the owner sees. Visitors do not see it."
              type: string
          required:
          - reason
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources: {}
