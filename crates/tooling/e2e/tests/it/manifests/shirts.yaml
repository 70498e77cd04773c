apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: shirts.example.com
spec:
  group: example.com
  scope: Namespaced
  names: {plural: shirts, kind: Shirt, shortNames: [sh], categories: [all]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources:
        status: {}
        scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.worn}
      additionalPrinterColumns:
        - {name: Color, type: string, jsonPath: .spec.color}
      schema:
        openAPIV3Schema:
          type: object
          description: Something to wear.
          properties:
            spec:
              type: object
              description: The desired state.
              required: [size]
              properties:
                size: {type: integer, minimum: 1, description: The size of the shirt.}
                color: {type: string, enum: [red, blue], default: red}
            status:
              type: object
              properties:
                worn: {type: integer}
