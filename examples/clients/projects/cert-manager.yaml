# Modelled on cert-manager: CRDs with conditions and durations, RBAC for a controller, webhooks.
apiVersion: v1
kind: Namespace
metadata: {name: cert-manager, labels: {pod-security.kubernetes.io/warn: restricted}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: certificates.cert-manager.io
  labels: {app.kubernetes.io/name: cert-manager}
spec:
  group: cert-manager.io
  scope: Namespaced
  names:
    kind: Certificate
    listKind: CertificateList
    plural: certificates
    singular: certificate
    shortNames: [cert, certs]
    categories: [cert-manager]
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type == "Ready")].status'}
        - {name: Secret, type: string, jsonPath: .spec.secretName}
        - {name: Issuer, type: string, jsonPath: .spec.issuerRef.name, priority: 1}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp, description: The creation time.}
      schema:
        openAPIV3Schema:
          type: object
          description: An automatically renewed key pair.
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              type: object
              required: [issuerRef, secretName]
              properties:
                secretName: {type: string, description: Where the key pair is kept.}
                duration: {type: string, description: How long it is valid.}
                renewBefore: {type: string}
                dnsNames: {type: array, items: {type: string}}
                usages:
                  type: array
                  items: {type: string, enum: [digital signature, key encipherment, server auth, client auth]}
                issuerRef:
                  type: object
                  required: [name]
                  properties: {name: {type: string}, kind: {type: string}, group: {type: string}}
                privateKey:
                  type: object
                  properties:
                    algorithm: {type: string, enum: [RSA, ECDSA, Ed25519]}
                    size: {type: integer}
                    rotationPolicy: {type: string, enum: [Never, Always]}
            status:
              type: object
              properties:
                notAfter: {type: string, format: date-time}
                revision: {type: integer}
                conditions:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [status, type]
                    properties:
                      type: {type: string}
                      status: {type: string, enum: ["True", "False", Unknown]}
                      reason: {type: string}
                      message: {type: string}
                      lastTransitionTime: {type: string, format: date-time}
                      observedGeneration: {type: integer, format: int64}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: cert-manager, namespace: cert-manager}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: cert-manager-edit
  labels: {rbac.authorization.k8s.io/aggregate-to-edit: "true", rbac.authorization.k8s.io/aggregate-to-admin: "true"}
rules:
  - apiGroups: [cert-manager.io]
    resources: [certificates]
    verbs: [create, delete, deletecollection, patch, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {name: cert-manager-controller}
rules:
  - {apiGroups: [cert-manager.io], resources: [certificates, certificates/status, certificates/finalizers], verbs: [get, list, watch, update, patch]}
  - {apiGroups: [""], resources: [secrets], verbs: [get, list, watch, create, update, delete, patch]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: cert-manager-controller}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cert-manager-controller}
subjects: [{kind: ServiceAccount, name: cert-manager, namespace: cert-manager}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: cert-manager, namespace: cert-manager, labels: {app: cert-manager}}
spec:
  replicas: 0
  selector: {matchLabels: {app: cert-manager}}
  template:
    metadata:
      labels: {app: cert-manager}
      annotations: {prometheus.io/scrape: "true"}
    spec:
      serviceAccountName: cert-manager
      securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
      containers:
        - name: controller
          image: registry.example/cert-manager-controller:v1
          args: ["--v=2", "--leader-election-namespace=kube-system"]
          ports: [{containerPort: 9402, name: metrics, protocol: TCP}]
          securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}, readOnlyRootFilesystem: true}
          env: [{name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}]
      nodeSelector: {kubernetes.io/os: linux}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: cert-manager-webhook}
webhooks:
  - name: webhook.cert-manager.io
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    timeoutSeconds: 1
    namespaceSelector:
      matchExpressions: [{key: cert-manager.io/disable-validation, operator: NotIn, values: ["true"]}]
    rules:
      - {apiGroups: [acme.cert-manager.io], apiVersions: [v1], operations: [CREATE, UPDATE], resources: ["*/*"]}
    clientConfig: {service: {name: cert-manager-webhook, namespace: cert-manager, path: /validate}}
