# The schema of SecretStore and ClusterSecretStore. The controller reports every field of `spec` that is not listed here
# as unsupported.
type: object
description: >-
  A store tells ExternalSecrets how to reach a vault. A SecretStore serves its own namespace, and a ClusterSecretStore
  serves all namespaces that its conditions allow.
required: [spec]
properties:
  spec:
    type: object
    description: The vault and its credentials. Unsupported fields are kept, and reported in the Ready condition.
    required: [provider]
    properties:
      refreshInterval:
        x-kubernetes-int-or-string: true
        description: The time between checks of a working store, in seconds or as a duration. By default, it is not polled.
      conditions:
        type: array
        description: If set, only namespaces that match one of these conditions may use the ClusterSecretStore.
        items:
          type: object
          properties:
            namespaces: {type: array, items: {type: string}, description: Names of namespaces.}
            namespaceRegexes: {type: array, items: {type: string}, description: RE2 expressions for names of namespaces.}
            namespaceSelector:
              type: object
              description: A label selector for namespaces.
              properties:
                matchLabels: {type: object, additionalProperties: {type: string}, description: Required labels.}
                matchExpressions:
                  type: array
                  description: Requirements that must all hold.
                  items:
                    type: object
                    required: [key, operator]
                    properties:
                      key: {type: string, description: The label.}
                      operator: {type: string, description: 'In, NotIn, Exists or DoesNotExist.'}
                      values: {type: array, items: {type: string}, description: The values for In and NotIn.}
      provider:
        type: object
        minProperties: 1
        maxProperties: 1
        description: The vault. The providers vault and openBao are supported.
        properties:
          vault: &vault
            type: object
            description: The cluster's own vault, or a KV engine of a Vault or OpenBao server.
            required: [server]
            properties:
              server: {type: string, description: 'The URL of the server, or "cluster" for the cluster''s own vault.'}
              path:
                type: string
                description: The mount path of the KV engine. In the cluster's vault, a directory that keys are relative to.
              version: {type: string, enum: [v1, v2], default: v2, description: The version of the KV engine.}
              namespace: {type: string, description: The namespace in the server.}
              caBundle: {type: string, format: byte, description: The PEM certificates of the CAs to trust, in Base64.}
              caProvider:
                type: object
                description: An object that holds the PEM certificates of the CAs to trust.
                required: [type, name]
                properties:
                  type: {type: string, enum: [Secret, ConfigMap], description: The kind of the object.}
                  name: {type: string, description: The name of the object.}
                  key: {type: string, description: The key that holds the certificates. The default is ca.crt.}
                  namespace: &namespace
                    type: string
                    description: >-
                      The namespace of the object. A SecretStore can use only its own. For a ClusterSecretStore, the
                      default is that of the ExternalSecret.
              auth:
                type: object
                description: How to log in. Set one method.
                properties:
                  namespace: {type: string, description: 'The namespace in the server to log in to, if it differs.'}
                  tokenSecretRef: &secretRef
                    type: object
                    description: A key of a Secret that holds the credential.
                    properties:
                      name: {type: string, description: The name of the Secret.}
                      key: {type: string, description: The key in the Secret. The default is token.}
                      namespace: *namespace
                  appRole:
                    type: object
                    description: Logs in with a role ID, from roleId or roleRef, and a secret ID, from secretRef.
                    required: [secretRef]
                    properties:
                      path: &authPath
                        type: string
                        description: The mount path of the auth method. The default is the name of the method.
                      roleId: {type: string, description: The role ID.}
                      roleRef: *secretRef
                      secretRef: *secretRef
                  userPass:
                    type: object
                    description: Logs in with a user name and a password.
                    required: [username, secretRef]
                    properties:
                      path: *authPath
                      username: {type: string, description: The user name.}
                      secretRef: *secretRef
                  kubernetes:
                    type: object
                    description: Logs in with a ServiceAccount token, which the server checks with a TokenReview.
                    required: [role]
                    properties:
                      mountPath: *authPath
                      path: {type: string, description: The name of mountPath in the openBao provider.}
                      role: &role {type: string, description: The role to log in as.}
                      secretRef: *secretRef
                      serviceAccountRef: &accountRef
                        type: object
                        description: A ServiceAccount for which to request a short-lived token.
                        required: [name]
                        properties:
                          name: {type: string, description: The name of the ServiceAccount.}
                          namespace: *namespace
                          audiences: &audiences {type: array, items: {type: string}, description: The token's audiences.}
                  jwt:
                    type: object
                    description: Logs in with a JWT, whose signature the server checks.
                    properties:
                      path: *authPath
                      role: *role
                      secretRef: *secretRef
                      kubernetesServiceAccountToken:
                        type: object
                        description: Uses a ServiceAccount token as the JWT. Its default audience is vault.
                        required: [serviceAccountRef]
                        properties:
                          serviceAccountRef: *accountRef
                          audiences: *audiences
                          expirationSeconds: {type: integer, description: The token's lifetime. The default is 600.}
          openBao: *vault
  status:
    type: object
    description: The result of the last check.
    properties:
      capabilities: {type: string, description: 'The operations that the store supports, which is always ReadOnly.'}
