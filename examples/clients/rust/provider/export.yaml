# The provider's side: the API, who may bind it, and the permissions of its controller.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: r1.shirts.shop.example
spec:
  group: shop.example
  names: {plural: shirts, kind: Shirt}
  scope: Namespaced
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Colour, type: string, jsonPath: .spec.colour}
        - {name: Labelled, type: string, jsonPath: .status.labelled}
      schema:
        type: object
        required: [spec]
        properties:
          spec:
            type: object
            required: [colour]
            properties:
              colour: {type: string, description: The colour of the fabric.}
          status:
            type: object
            properties:
              labelled: {type: string}
---
apiVersion: apis.kcp.io/v1alpha2
kind: APIExport
metadata:
  name: shirts
spec:
  resources:
    - {group: shop.example, name: shirts, schema: r1.shirts.shop.example}
  permissionClaims:
    - {resource: configmaps, verbs: [create, get, list, patch, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: bind-shirts
rules:
  - {apiGroups: [apis.kcp.io], resources: [apiexports], resourceNames: [shirts], verbs: [bind]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: bind-shirts
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: bind-shirts}
subjects:
  - {apiGroup: rbac.authorization.k8s.io, kind: Group, name: "system:clusters"}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shirts-provider
  namespace: default
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: shirts-provider
rules:
  - {apiGroups: [apis.kcp.io], resources: [apiexports], resourceNames: [shirts], verbs: [get]}
  - {apiGroups: [apis.kcp.io], resources: [apiexports/content], resourceNames: [shirts], verbs: ["*"]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: shirts-provider
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: shirts-provider}
subjects:
  - {kind: ServiceAccount, name: shirts-provider, namespace: default}
