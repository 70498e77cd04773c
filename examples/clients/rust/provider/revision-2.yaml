# A second revision of the schema, which adds `spec.size`, and the export that uses it.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: r2.shirts.shop.example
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
              size: {type: string, default: M}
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
    - {group: shop.example, name: shirts, schema: r2.shirts.shop.example}
  permissionClaims:
    - {resource: configmaps, verbs: [create, get, list, patch, watch]}
