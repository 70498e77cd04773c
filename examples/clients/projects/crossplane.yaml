# Modelled on Crossplane: cluster-scoped CRDs with embedded schemas, and CEL transition rules.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: compositeresourcedefinitions.apiextensions.crossplane.io}
spec:
  group: apiextensions.crossplane.io
  scope: Cluster
  names:
    kind: CompositeResourceDefinition
    listKind: CompositeResourceDefinitionList
    plural: compositeresourcedefinitions
    singular: compositeresourcedefinition
    shortNames: [xrd, xrds]
    categories: [crossplane]
  versions:
    - name: v2
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: ESTABLISHED, type: string, jsonPath: ".status.conditions[?(@.type=='Established')].status"}
        - {name: AGE, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              required: [group, names, versions]
              properties:
                group:
                  type: string
                  x-kubernetes-validations: [{rule: self == oldSelf, message: Value is immutable}]
                scope: {type: string, enum: [LegacyCluster, Namespaced, Cluster], default: Namespaced}
                names:
                  type: object
                  required: [kind, plural]
                  properties:
                    kind: {type: string}
                    plural: {type: string}
                    categories: {type: array, items: {type: string}}
                  x-kubernetes-validations:
                    - {rule: self.plural == self.plural.lowerAscii(), message: Plural name must be lowercase}
                versions:
                  type: array
                  items:
                    type: object
                    required: [name, served, referenceable]
                    properties:
                      name: {type: string}
                      served: {type: boolean}
                      referenceable: {type: boolean}
                      schema:
                        type: object
                        properties: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}
            status:
              type: object
              properties:
                conditions:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties: {type: {type: string}, status: {type: string}}
---
apiVersion: v1
kind: Namespace
metadata: {name: crossplane-system, labels: {app.kubernetes.io/part-of: crossplane-system}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: crossplane, labels: {app: crossplane}}
aggregationRule:
  clusterRoleSelectors: [{matchLabels: {rbac.crossplane.io/aggregate-to-crossplane: "true"}}]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: "crossplane:system:aggregate-to-crossplane", labels: {rbac.crossplane.io/aggregate-to-crossplane: "true"}}
rules:
  - {apiGroups: [apiextensions.k8s.io], resources: [customresourcedefinitions, customresourcedefinitions/status], verbs: ["*"]}
  - {apiGroups: [apiextensions.crossplane.io], resources: ["*"], verbs: ["*"]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, list, create, update, patch, watch, delete]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: crossplane}
webhooks:
  - name: compositeresourcedefinitions.apiextensions.crossplane.io
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    timeoutSeconds: 1
    clientConfig: {service: {name: crossplane-webhooks, namespace: crossplane-system, path: /validate, port: 9443}}
    rules:
      - {apiGroups: [pkg.crossplane.io], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [providers], scope: Cluster}
