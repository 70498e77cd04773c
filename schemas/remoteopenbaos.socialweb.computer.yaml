# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-46dbebbe.remoteopenbaos.socialweb.computer
spec:
  group: socialweb.computer
  names:
    categories:
    - vaults
    kind: RemoteOpenBao
    listKind: RemoteOpenBaoList
    plural: remoteopenbaos
    singular: remoteopenbao
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".spec.address"
      name: Address
      type: string
    - jsonPath: ".status.version"
      name: Version
      type: string
    - jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: |-
        The OpenBao server of another party, in which this process keeps its secrets. The process writes this object from
        its flags, and reverts changes to it.
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The connection's settings."
          properties:
            address:
              description: "The server's URL."
              type: string
            authMethod:
              description: "`Token`, `AppRole` or `JWT`."
              type: string
            kvPath:
              description: "The KV v2 engine, and the path in it below which the secrets are stored."
              type: string
          required:
          - address
          - authMethod
          - kvPath
          type: object
        status:
          default: {}
          description: "Observed state."
          properties:
            conditions:
              description: "Conditions: `Reachable`, `Unsealed`, `Authenticated`, `Authorized`, `Ready`."
              items:
                description: "Condition contains details for one aspect of the current state of this API Resource."
                properties:
                  lastTransitionTime:
                    description: "lastTransitionTime is the last time the condition transitioned from one status to another. This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable."
                    format: date-time
                    type: string
                  message:
                    description: "message is a human readable message indicating details about the transition. This may be an empty string."
                    type: string
                  observedGeneration:
                    description: "observedGeneration represents the .metadata.generation that the condition was set based upon. For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date with respect to the current state of the instance."
                    format: int64
                    type: integer
                  reason:
                    description: "reason contains a programmatic identifier indicating the reason for the condition's last transition. Producers of specific condition types may define expected values and meanings for this field, and whether the values are considered a guaranteed API. The value should be a CamelCase string. This field may not be empty."
                    type: string
                  status:
                    description: "status of the condition, one of True, False, Unknown."
                    type: string
                  type:
                    description: "type of condition in CamelCase or in foo.example.com/CamelCase."
                    type: string
                required:
                - lastTransitionTime
                - message
                - reason
                - status
                - type
                type: object
              type: array
              x-kubernetes-list-map-keys:
              - type
              x-kubernetes-list-type: map
            version:
              description: "OpenBao's version."
              type: string
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
