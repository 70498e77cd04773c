# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-4aea6408.eventsources.socialweb.computer
spec:
  group: socialweb.computer
  names:
    kind: EventSource
    listKind: EventSourceList
    plural: eventsources
    singular: eventsource
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".spec.url"
      name: URL
      type: string
    - jsonPath: ".status.cursor"
      name: Cursor
      type: integer
    - jsonPath: ".status.lagSeconds"
      name: Lag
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
      description: "An event stream that announces changes to the AtprotoRecordWatches that name it."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "An event stream that announces changes to the AtprotoRecordWatches that name it."
          properties:
            backendRef:
              description: "Not supported; set spec.type and spec.url."
              x-kubernetes-preserve-unknown-fields: true
            cursor:
              description: "The position at which to start. Changing it moves the stream there. The default is the present."
              format: int64
              type: integer
            suspend:
              default: false
              description: "Closes the connection. The stream later continues at status.cursor."
              type: boolean
            type:
              description: "Firehose for a PDS or an AT Protocol relay, or Jetstream."
              enum:
              - Firehose
              - Jetstream
              type: string
            url:
              description: "The URL of the server."
              type: string
          required:
          - type
          - url
          type: object
        status:
          description: "The observed state."
          properties:
            address:
              description: "The stream to which the cursor belongs."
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
            cursor:
              description: "The position of the last event: a firehose's sequence number, or a Jetstream's time in microseconds."
              format: int64
              type: integer
            lagSeconds:
              description: "The age of the last event when it arrived."
              format: int64
              type: integer
            lastEventAt:
              description: "The time at which the last event arrived."
              type: string
            message:
              description: "The reason that the object is not ready."
              type: string
            observedGeneration:
              description: "The generation of the spec that this status describes."
              format: int64
              type: integer
            startCursor:
              description: "The value of spec.cursor at which the stream started."
              format: int64
              type: integer
          type: object
      required:
      - spec
      type: object
    served: true
    storage: true
    subresources:
      status: {}
