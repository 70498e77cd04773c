# The schema of ExternalSecret. The controller reports every field of `spec` that is not listed here as unsupported.
type: object
description: An ExternalSecret copies values from a secret store into a Secret in its namespace, and keeps them up to date.
required: [spec]
properties:
  spec:
    type: object
    description: The values to read and the Secret to write. Unsupported fields are kept, and reported in the Ready condition.
    properties:
      secretStoreRef: &storeRef
        type: object
        description: The store to read from.
        properties:
          name: {type: string, description: The name of the store.}
          kind:
            type: string
            enum: [SecretStore, ClusterSecretStore]
            description: The kind of the store. The default is SecretStore.
      refreshInterval:
        type: string
        default: 1h
        description: The time between reads, such as 15m or 1h30m. With 0, the values are read once.
      refreshPolicy:
        type: string
        enum: [Periodic, OnChange, CreatedOnce]
        description: >-
          When to read the values again. Periodic, the default, reads them at each interval and when this object
          changes. OnChange reads them only when this object changes. CreatedOnce reads them only to repair the Secret.
      data:
        type: array
        description: Single values to copy. They take precedence over dataFrom.
        items:
          type: object
          required: [secretKey, remoteRef]
          properties:
            secretKey:
              type: string
              maxLength: 253
              pattern: '^[-._a-zA-Z0-9]+$'
              description: The key in the Secret.
            remoteRef: &remoteRef
              type: object
              description: A secret in the store.
              required: [key]
              properties:
                key: {type: string, description: The path of the secret.}
                property:
                  type: string
                  description: A field of the secret, or a dotted path into it. Without it, the whole secret is used, as JSON.
                version: {type: string, description: The version to read. The default is the newest.}
                decodingStrategy: &decoding
                  type: string
                  enum: [None, Base64, Base64URL, Auto]
                  default: None
                  description: How to decode the values. Auto decodes only those that are valid Base64.
                conversionStrategy: &conversion
                  type: string
                  enum: [Default, Unicode]
                  default: Default
                  description: >-
                    How dataFrom replaces a character that Secret keys cannot contain. Default writes an underscore, and
                    Unicode the code point, as in _U002f_.
                nullBytePolicy: &nullBytes
                  type: string
                  enum: [Ignore, Fail]
                  description: With Fail, a value that contains a NUL byte is an error.
                metadataPolicy:
                  type: string
                  enum: [None, Fetch]
                  default: None
                  description: Only None is supported.
            sourceRef: &sourceRef
              type: object
              description: Overrides spec.secretStoreRef for this entry.
              properties:
                storeRef: *storeRef
      dataFrom:
        type: array
        description: Sets of values to copy. A later entry overrides the keys of an earlier one.
        items:
          type: object
          properties:
            extract: *remoteRef
            find:
              type: object
              description: Copies each matching secret, as JSON, to a key that is named after its path.
              properties:
                path: {type: string, description: The directory to search. The default is the whole store.}
                name:
                  type: object
                  description: Selects secrets by path.
                  properties:
                    regexp: {type: string, description: An RE2 expression that must match part of the path.}
                tags:
                  type: object
                  additionalProperties: {type: string}
                  description: Custom metadata that a secret of a KV version 2 engine must have.
                decodingStrategy: *decoding
                conversionStrategy: *conversion
                nullBytePolicy: *nullBytes
            rewrite:
              type: array
              description: Steps that rename the keys, in order.
              items:
                type: object
                minProperties: 1
                maxProperties: 1
                properties:
                  regexp:
                    type: object
                    description: Replaces all matches in the key.
                    required: [source, target]
                    properties:
                      source: {type: string, description: An RE2 expression.}
                      target: {type: string, description: 'The replacement, in which ${1} is the first group.'}
                  transform:
                    type: object
                    description: Replaces the key with the output of a template.
                    required: [template]
                    properties:
                      template: {type: string, description: 'A Go template, in which .value is the key.'}
            sourceRef: *sourceRef
      target:
        type: object
        default: {creationPolicy: Owner, deletionPolicy: Retain}
        description: The Secret to write.
        properties:
          name: {type: string, description: The name of the Secret. The default is the name of this object.}
          creationPolicy:
            type: string
            enum: [Owner, Orphan, Merge, CreateOrMerge, None]
            default: Owner
            description: >-
              Owner writes a Secret that is deleted with this object, and Orphan one that remains. Merge adds keys to an
              existing Secret, and CreateOrMerge also creates it. None writes nothing.
          deletionPolicy:
            type: string
            enum: [Retain, Merge, Delete]
            default: Retain
            description: >-
              The response to a secret that is missing from the store. Retain reports an error and keeps the Secret.
              Merge removes the affected keys. Delete does so too, and deletes the Secret when no value is left.
          immutable: {type: boolean, description: Makes the Secret immutable.}
          template:
            type: object
            description: Builds the Secret from Go templates, in which each value is a field such as .password.
            properties:
              type: {type: string, description: The type of the Secret.}
              engineVersion: {type: string, enum: [v2], default: v2, description: The version of the template language.}
              mergePolicy:
                type: string
                enum: [Replace, Merge]
                default: Replace
                description: With Replace, the Secret has only the keys of the templates. With Merge, it also has the values.
              data:
                type: object
                additionalProperties: {type: string}
                description: A template for each key of the Secret.
              metadata:
                type: object
                description: The metadata of the Secret.
                properties:
                  labels: {type: object, additionalProperties: {type: string}, description: A template for each label.}
                  annotations:
                    type: object
                    additionalProperties: {type: string}
                    description: A template for each annotation.
  status:
    type: object
    description: The result of the last refresh.
    properties:
      refreshTime: {type: string, format: date-time, nullable: true, description: The time of the last successful refresh.}
      syncedResourceVersion: {type: string, description: Identifies the spec and metadata of the last successful refresh.}
      binding:
        type: object
        description: The Secret that was written.
        properties:
          name: {type: string, description: The name of the Secret.}
