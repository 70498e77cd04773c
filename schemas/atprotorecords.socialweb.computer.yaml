# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-67402ce4.atprotorecords.socialweb.computer
spec:
  group: socialweb.computer
  names:
    kind: AtprotoRecord
    listKind: AtprotoRecordList
    plural: atprotorecords
    singular: atprotorecord
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".spec.collection"
      name: Collection
      type: string
    - jsonPath: ".spec.rkey"
      name: Key
      type: string
    - jsonPath: ".status.conditions[?(@.type==\"Ready\")].status"
      name: Ready
      type: string
    - jsonPath: ".status.conditions[?(@.type==\"Ready\")].reason"
      name: Reason
      priority: 1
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
      description: "A public record in the repository of the account's owner."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "A public record in the repository of the account's owner."
          properties:
            collection:
              description: "The type of the record, such as sh.tangled.graph.vouch. It cannot change."
              type: string
            deletionPolicy:
              default: Delete
              description: "With Delete, deleting the object deletes the record. With Retain, the record stays."
              enum:
              - Delete
              - Retain
              type: string
            onMissingReference:
              description: "Not supported; remove it, and write each value into spec.record."
              x-kubernetes-preserve-unknown-fields: true
            record:
              description: "The content. The server adds $type and managedBy, and createdAt if it is missing."
              type: object
              x-kubernetes-preserve-unknown-fields: true
            repo:
              description: "Not supported; remove it, and apply the object in the workspace of the account that publishes the record."
              x-kubernetes-preserve-unknown-fields: true
            repoRef:
              description: "Not supported; remove it, and apply the object in the workspace of the account that publishes the record."
              x-kubernetes-preserve-unknown-fields: true
            rkey:
              description: "The key of the record. That of a vouch is the DID of the trusted account. It cannot change."
              type: string
            swapCid:
              description: "Not supported; remove it, because every write is a compare-and-swap."
              x-kubernetes-preserve-unknown-fields: true
          required:
          - collection
          - rkey
          - record
          type: object
        status:
          description: "The observed state."
          properties:
            cid:
              description: "The CID of the published record."
              type: string
            conditions:
              description: Ready.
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
            message:
              description: "The reason that the object is not ready."
              type: string
            observedGeneration:
              description: "The generation of the spec that this status describes."
              format: int64
              type: integer
            uri:
              description: "The AT URI of the published record."
              type: string
            writeStartedAt:
              description: "The start of a write whose result is unknown."
              type: string
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
