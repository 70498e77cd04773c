# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-55538b57.atprotorecordwatches.socialweb.computer
spec:
  group: socialweb.computer
  names:
    kind: AtprotoRecordWatch
    listKind: AtprotoRecordWatchList
    plural: atprotorecordwatches
    singular: atprotorecordwatch
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".spec.collection"
      name: Collection
      type: string
    - jsonPath: ".status.count"
      name: Records
      type: integer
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
      description: "The records of one collection in one repository, which the status mirrors."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The records of one collection in one repository, which the status mirrors."
          properties:
            collection:
              description: "The type of the records."
              type: string
            match:
              description: "The conditions that a record must all satisfy."
              items:
                description: "A condition on one field of a record."
                properties:
                  fieldPath:
                    description: "The field's path, with dots between the names, such as subject.uri."
                    type: string
                  value:
                    description: "The string, number or boolean that the field must have, as text."
                    type: string
                required:
                - fieldPath
                - value
                type: object
              type: array
            repo:
              description: "The DID of the repository. The default is that of the account's owner."
              type: string
            repoRef:
              description: "Not supported; name the repository's DID in spec.repo."
              x-kubernetes-preserve-unknown-fields: true
            source:
              description: "The streams that announce changes. The records are also read once a minute."
              properties:
                eventSourceRefs:
                  description: "EventSources in the same workspace."
                  items:
                    properties:
                      name:
                        description: "The name of the EventSource."
                        type: string
                    required:
                    - name
                    type: object
                  type: array
              required:
              - eventSourceRefs
              type: object
          required:
          - collection
          type: object
        status:
          description: "The observed state."
          properties:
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
            count:
              description: "The length of records."
              format: int64
              type: integer
            message:
              description: "The reason that the object is not ready."
              type: string
            observedGeneration:
              description: "The generation of the spec that this status describes."
              format: int64
              type: integer
            records:
              description: "The matching records as of the last complete read, ordered by URI. It is absent before the first one."
              items:
                description: "A record, as its author's PDS returned it."
                properties:
                  cid:
                    description: "The CID."
                    type: string
                  uri:
                    description: "The AT URI."
                    type: string
                  value:
                    description: "The content."
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                required:
                - uri
                - cid
                - value
                type: object
              type: array
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
