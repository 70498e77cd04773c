# Modelled on the Prometheus operator: CRDs with parts of a Pod spec, quantities, a scale subresource, several lists.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: prometheuses.monitoring.coreos.com
  annotations: {operator.prometheus.io/version: 0.90.0}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: Prometheus, listKind: PrometheusList, plural: prometheuses, singular: prometheus, shortNames: [prom], categories: [prometheus-operator]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources:
        status: {}
        scale: {specReplicasPath: .spec.shards, statusReplicasPath: .status.shards, labelSelectorPath: .status.selector}
      additionalPrinterColumns:
        - {name: Version, type: string, jsonPath: .spec.version, description: The version of Prometheus}
        - {name: Desired, type: integer, jsonPath: .spec.replicas}
        - {name: Ready, type: integer, jsonPath: .status.availableReplicas}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          required: [spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              properties:
                version: {type: string}
                replicas: {type: integer, format: int32}
                shards: {type: integer, format: int32}
                retention: {type: string, pattern: '^(0|(([0-9]+)y)?(([0-9]+)w)?(([0-9]+)d)?(([0-9]+)h)?(([0-9]+)m)?(([0-9]+)s)?(([0-9]+)ms)?)$'}
                serviceMonitorSelector:
                  type: object
                  x-kubernetes-map-type: atomic
                  properties:
                    matchLabels: {type: object, additionalProperties: {type: string}}
                    matchExpressions:
                      type: array
                      x-kubernetes-list-type: atomic
                      items:
                        type: object
                        required: [key, operator]
                        properties:
                          key: {type: string}
                          operator: {type: string}
                          values: {type: array, x-kubernetes-list-type: atomic, items: {type: string}}
                resources:
                  type: object
                  properties:
                    limits: &quantities
                      type: object
                      additionalProperties:
                        anyOf: [{type: integer}, {type: string}]
                        pattern: '^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$'
                        x-kubernetes-int-or-string: true
                    requests: *quantities
                storage:
                  type: object
                  properties:
                    volumeClaimTemplate:
                      type: object
                      properties:
                        metadata: {type: object, properties: {name: {type: string}, labels: {type: object, additionalProperties: {type: string}}}}
                        spec: {type: object, x-kubernetes-preserve-unknown-fields: true}
                containers:
                  type: array
                  items:
                    type: object
                    required: [name]
                    properties:
                      name: {type: string}
                      image: {type: string}
                      ports:
                        type: array
                        x-kubernetes-list-type: map
                        x-kubernetes-list-map-keys: [containerPort, protocol]
                        items:
                          type: object
                          required: [containerPort]
                          properties: {containerPort: {type: integer, format: int32}, protocol: {type: string, default: TCP}}
            status:
              type: object
              properties:
                availableReplicas: {type: integer, format: int32}
                shards: {type: integer, format: int32}
                selector: {type: string}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: prometheus-operator, namespace: default}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: prometheus-operator}
rules:
  - {apiGroups: [monitoring.coreos.com], resources: [prometheuses, prometheuses/finalizers, prometheuses/status], verbs: ["*"]}
  - {apiGroups: [apps], resources: [statefulsets], verbs: ["*"]}
  - {apiGroups: [""], resources: [services, services/finalizers, endpoints], verbs: [get, create, update, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: prometheus-operator}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: prometheus-operator}
subjects: [{kind: ServiceAccount, name: prometheus-operator, namespace: default}]
---
apiVersion: v1
kind: Service
metadata: {name: prometheus-operator, namespace: default, labels: {app.kubernetes.io/name: prometheus-operator}}
spec:
  clusterIP: None
  ports: [{name: http, port: 8080, targetPort: http}]
  selector: {app.kubernetes.io/name: prometheus-operator}
