# Modelled on Argo CD: a top-level `operation` field, free-form values, settings in ConfigMaps.
apiVersion: v1
kind: Namespace
metadata: {name: argocd, labels: {app.kubernetes.io/part-of: argocd}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: applications.argoproj.io}
spec:
  group: argoproj.io
  scope: Namespaced
  names: {kind: Application, listKind: ApplicationList, plural: applications, singular: application, shortNames: [app, apps]}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {}
      additionalPrinterColumns:
        - {name: Sync Status, type: string, jsonPath: .status.sync.status}
        - {name: Health Status, type: string, jsonPath: .status.health.status}
        - {name: Revision, type: string, jsonPath: .status.sync.revision, priority: 10}
      schema:
        openAPIV3Schema:
          type: object
          required: [metadata, spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            operation:
              type: object
              properties:
                initiatedBy: {type: object, properties: {username: {type: string}, automated: {type: boolean}}}
                retry: {type: object, properties: {limit: {type: integer, format: int64}}}
            spec:
              type: object
              required: [destination, project]
              properties:
                project: {type: string}
                destination:
                  type: object
                  properties: {server: {type: string}, namespace: {type: string}, name: {type: string}}
                source:
                  type: object
                  required: [repoURL]
                  properties:
                    repoURL: {type: string}
                    path: {type: string}
                    targetRevision: {type: string}
                    helm:
                      type: object
                      properties:
                        valuesObject: {type: object, x-kubernetes-preserve-unknown-fields: true}
                        parameters:
                          type: array
                          items: {type: object, properties: {name: {type: string}, value: {type: string}, forceString: {type: boolean}}}
                    kustomize:
                      type: object
                      properties:
                        commonLabels: {type: object, additionalProperties: {type: string}}
                        replicas:
                          type: array
                          items:
                            type: object
                            required: [count, name]
                            properties:
                              name: {type: string}
                              count: {anyOf: [{type: integer}, {type: string}], x-kubernetes-int-or-string: true}
                syncPolicy:
                  type: object
                  properties:
                    automated: {type: object, properties: {prune: {type: boolean}, selfHeal: {type: boolean}}}
                    syncOptions: {type: array, items: {type: string}}
                ignoreDifferences:
                  type: array
                  items:
                    type: object
                    required: [kind]
                    properties: {group: {type: string}, kind: {type: string}, jsonPointers: {type: array, items: {type: string}}}
            status:
              type: object
              properties:
                health: {type: object, properties: {status: {type: string}, lastTransitionTime: {type: string, format: date-time}}}
                sync: {type: object, required: [status], properties: {status: {type: string}, revision: {type: string}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: argocd-cm, namespace: argocd, labels: {app.kubernetes.io/part-of: argocd}}
data:
  resource.exclusions: |
    - apiGroups: ['', discovery.k8s.io]
      kinds: [Endpoints, EndpointSlice]
---
apiVersion: v1
kind: Secret
metadata: {name: argocd-secret, namespace: argocd}
type: Opaque
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: argocd-application-controller}
rules:
  - {apiGroups: ["*"], resources: ["*"], verbs: ["*"]}
  - {nonResourceURLs: ["*"], verbs: ["*"]}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: argocd-application-controller, namespace: argocd}
spec:
  replicas: 0
  serviceName: argocd-application-controller
  selector: {matchLabels: {app.kubernetes.io/name: argocd-application-controller}}
  template:
    metadata: {labels: {app.kubernetes.io/name: argocd-application-controller}}
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: {matchLabels: {app.kubernetes.io/name: argocd-application-controller}}
      containers:
        - name: controller
          image: registry.example/argocd:v3
          command: [argocd-application-controller]
          env:
            - name: RECONCILIATION_TIMEOUT
              valueFrom: {configMapKeyRef: {name: argocd-cm, key: timeout.reconciliation, optional: true}}
          readinessProbe: {httpGet: {path: /healthz, port: 8082}, initialDelaySeconds: 5, periodSeconds: 10}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: argocd-application-controller, namespace: argocd}
spec:
  podSelector: {matchLabels: {app.kubernetes.io/name: argocd-application-controller}}
  policyTypes: [Ingress]
  ingress: [{from: [{namespaceSelector: {}}], ports: [{port: 8082}]}]
