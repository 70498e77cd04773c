# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-2316ffbe.openbaoservers.socialweb.computer
spec:
  group: socialweb.computer
  names:
    categories:
    - vaults
    kind: OpenBaoServer
    listKind: OpenBaoServerList
    plural: openbaoservers
    singular: openbaoserver
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".status.address"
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
      description: "The OpenBao server that this process runs. Its spec declares the server's configuration."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          default: {}
          description: "The declared configuration."
          properties:
            authMethods:
              description: "Auth methods. Removing one from this list disables it, which revokes its tokens."
              items:
                description: "A secrets engine or an auth method."
                properties:
                  defaultLeaseSeconds:
                    description: "The default lifetime of its leases, tokens and certificates."
                    format: int64
                    type: integer
                  description:
                    description: "A description for humans."
                    type: string
                  maxLeaseSeconds:
                    description: "The maximum lifetime of its leases, tokens and certificates."
                    format: int64
                    type: integer
                  options:
                    additionalProperties:
                      type: string
                    description: "The plugin's mount options."
                    type: object
                  path:
                    description: "The path at which it is enabled."
                    type: string
                  rootCommonName:
                    description: |-
                      For `pki`: the common name of a root CA, which is generated if the engine has no issuer. It is valid for the
                      maximum lifetime.
                    type: string
                  settings:
                    description: "Roles and other settings, which are written in this order. Removing one from this list deletes it."
                    items:
                      description: "The content of one readable API path below a mount."
                      properties:
                        data:
                          description: "The parameters, as for `bao write`. They are not encrypted, so they must not contain secrets."
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        path:
                          description: "The path relative to the mount, such as `config` or `roles/web`."
                          type: string
                      required:
                      - path
                      type: object
                    type: array
                  type:
                    description: "The plugin, such as `kv-v2`, `pki`, `transit`, `approle` or `jwt`."
                    type: string
                required:
                - path
                - type
                type: object
              type: array
              x-kubernetes-list-map-keys:
              - path
              x-kubernetes-list-type: map
            mounts:
              description: "Secrets engines. Removing one from this list leaves it mounted, with its data."
              items:
                description: "A secrets engine or an auth method."
                properties:
                  defaultLeaseSeconds:
                    description: "The default lifetime of its leases, tokens and certificates."
                    format: int64
                    type: integer
                  description:
                    description: "A description for humans."
                    type: string
                  maxLeaseSeconds:
                    description: "The maximum lifetime of its leases, tokens and certificates."
                    format: int64
                    type: integer
                  options:
                    additionalProperties:
                      type: string
                    description: "The plugin's mount options."
                    type: object
                  path:
                    description: "The path at which it is enabled."
                    type: string
                  rootCommonName:
                    description: |-
                      For `pki`: the common name of a root CA, which is generated if the engine has no issuer. It is valid for the
                      maximum lifetime.
                    type: string
                  settings:
                    description: "Roles and other settings, which are written in this order. Removing one from this list deletes it."
                    items:
                      description: "The content of one readable API path below a mount."
                      properties:
                        data:
                          description: "The parameters, as for `bao write`. They are not encrypted, so they must not contain secrets."
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        path:
                          description: "The path relative to the mount, such as `config` or `roles/web`."
                          type: string
                      required:
                      - path
                      type: object
                    type: array
                  type:
                    description: "The plugin, such as `kv-v2`, `pki`, `transit`, `approle` or `jwt`."
                    type: string
                required:
                - path
                - type
                type: object
              type: array
              x-kubernetes-list-map-keys:
              - path
              x-kubernetes-list-type: map
            policies:
              description: "ACL policies. Removing one from this list deletes it."
              items:
                description: "An ACL policy."
                properties:
                  name:
                    description: "Its name."
                    type: string
                  rules:
                    description: "Its rules, in HCL."
                    type: string
                required:
                - name
                - rules
                type: object
              type: array
              x-kubernetes-list-map-keys:
              - name
              x-kubernetes-list-type: map
          type: object
        status:
          default: {}
          description: "Observed state."
          properties:
            address:
              description: "The server's URL."
              type: string
            conditions:
              description: "Conditions: `Reachable`, `Unsealed`, `Authenticated`, `Authorized`, `Ready`, `Synced`."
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
            managedPaths:
              description: "The API paths that are deleted when they are removed from the spec."
              items:
                type: string
              type: array
            version:
              description: "OpenBao's version."
              type: string
          type: object
      type: object
    served: true
    storage: true
    subresources:
      status: {}
