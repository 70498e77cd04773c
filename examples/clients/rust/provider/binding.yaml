# The consumer's side. It accepts the claim only for ConfigMaps with the provider's label.
apiVersion: apis.kcp.io/v1alpha2
kind: APIBinding
metadata:
  name: shirts
spec:
  reference:
    export: {path: root, name: shirts}
  permissionClaims:
    - resource: configmaps
      verbs: [create, get, list, patch, watch]
      selector:
        matchLabels: {shop.example/managed: "true"}
      state: Accepted
