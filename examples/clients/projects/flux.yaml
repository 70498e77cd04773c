# Modelled on Flux: a CRD with several versions, patterns for durations, CEL rules.
apiVersion: v1
kind: Namespace
metadata: {name: flux-system, labels: {app.kubernetes.io/part-of: flux-system}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: kustomizations.kustomize.toolkit.fluxcd.io}
spec:
  group: kustomize.toolkit.fluxcd.io
  scope: Namespaced
  names: {kind: Kustomization, listKind: KustomizationList, plural: kustomizations, singular: kustomization, shortNames: [ks]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns: &columns
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Status, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].message'}
      schema: &schema
        openAPIV3Schema:
          type: object
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              required: [interval, prune, sourceRef]
              properties:
                interval: {type: string, pattern: '^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$'}
                timeout: {type: string, pattern: '^([0-9]+(\.[0-9]+)?(ms|s|m|h))+$'}
                path: {type: string}
                prune: {type: boolean}
                suspend: {type: boolean}
                dependsOn:
                  type: array
                  items: {type: object, required: [name], properties: {name: {type: string}, namespace: {type: string}}}
                sourceRef:
                  type: object
                  required: [kind, name]
                  properties:
                    kind: {type: string, enum: [OCIRepository, GitRepository, Bucket]}
                    name: {type: string}
                postBuild:
                  type: object
                  properties: {substitute: {type: object, additionalProperties: {type: string}}}
              x-kubernetes-validations:
                - {rule: "!has(self.timeout) || duration(self.timeout) <= duration('1h')", message: timeout is at most an hour}
            status:
              type: object
              default: {observedGeneration: -1}
              properties:
                observedGeneration: {type: integer, format: int64}
                lastAppliedRevision: {type: string}
                conditions:
                  type: array
                  items:
                    type: object
                    required: [lastTransitionTime, message, reason, status, type]
                    properties:
                      type: {type: string, maxLength: 316}
                      status: {type: string, enum: ["True", "False", Unknown]}
                      reason: {type: string, minLength: 1, maxLength: 1024, pattern: '^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$'}
                      message: {type: string, maxLength: 32768}
                      lastTransitionTime: {type: string, format: date-time}
    - name: v1beta2
      served: true
      storage: false
      deprecated: true
      deprecationWarning: v1beta2 Kustomization is deprecated, upgrade to v1
      subresources: {status: {}}
      additionalPrinterColumns: *columns
      schema: *schema
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: cluster-reconciler-flux-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: kustomize-controller, namespace: flux-system}]
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: critical-pods-flux-system, namespace: flux-system}
spec:
  hard: {pods: "1000"}
  scopeSelector:
    matchExpressions: [{operator: In, scopeName: PriorityClass, values: [system-node-critical, system-cluster-critical]}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: kustomize-controller, namespace: flux-system}
spec:
  replicas: 0
  selector: {matchLabels: {app: kustomize-controller}}
  strategy: {type: Recreate}
  template:
    metadata: {labels: {app: kustomize-controller}}
    spec:
      priorityClassName: system-cluster-critical
      terminationGracePeriodSeconds: 60
      securityContext: {fsGroup: 1337}
      containers:
        - name: manager
          image: registry.example/kustomize-controller:v1
          env:
            - {name: GOMEMLIMIT, valueFrom: {resourceFieldRef: {containerName: manager, resource: limits.memory}}}
          resources: {limits: {cpu: 1000m, memory: 1Gi}, requests: {cpu: 100m, memory: 64Mi}}
          volumeMounts: [{name: temp, mountPath: /tmp}]
      volumes: [{name: temp, emptyDir: {}}]
