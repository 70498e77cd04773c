# Each entry is merged into the template of every field whose name starts with its key. template.rs has the placeholders.
APIResourceSchema:
  metadata: {name: "v1.{name}.example.com"}
  spec:
    group: example.com
    names: {kind: "K{name}", plural: "{name}", singular: "s{name}", listKind: "L{name}"}
    scope: Cluster
    versions: [{name: "v{int}", served: true, storage: true, schema: &schema {type: object, properties: {a: {type: string}}}}]
APIResourceSchema.spec.conversion:
  spec: {conversion: {strategy: Webhook, webhook: {clientConfig: {url: "https://absent.invalid"}, conversionReviewVersions: [v1]}}}
APIResourceSchema.spec.versions[].additionalPrinterColumns:
  spec:
    versions:
      - {name: v1, served: true, storage: true, schema: *schema, additionalPrinterColumns: &columns [{name: "n{i}", type: string, jsonPath: .a}]}
APIResourceSchema.spec.versions[].selectableFields:
  spec: {versions: [{name: v1, served: true, storage: true, schema: *schema, selectableFields: [{jsonPath: .a}]}]}
APIService:
  metadata: {name: "v1.{name}.example.com"}
  spec: {group: "{name}.example.com", version: v1}
AtprotoRecord:
  spec: {collection: com.example.note, rkey: "{name}", record: {}}
AtprotoRecordWatch:
  spec: {collection: com.example.note}
CSIStorageCapacity.nodeTopology.matchExpressions:
  nodeTopology: {matchExpressions: [{key: "n{i}", operator: In, values: ["n{i}"]}]}
CertificateSigningRequest:
  spec: {request: "{request}", signerName: example.com/signer, usages: [client auth]}
CronJob:
  spec:
    schedule: "0 0 1 1 *"
    jobTemplate: {spec: {template: &job {spec: {restartPolicy: Never, containers: &containers [{name: "n{i}", image: localhost/none}]}}}}
CustomResourceDefinition:
  metadata: {name: "{name}.example.com"}
  spec:
    group: example.com
    names: {kind: "K{name}", plural: "{name}"}
    scope: Cluster
    versions: [{name: "v{int}", served: true, storage: true, schema: {openAPIV3Schema: *schema}}]
CustomResourceDefinition.spec.versions[].additionalPrinterColumns:
  spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: *schema}, additionalPrinterColumns: *columns}]}
CustomResourceDefinition.spec.versions[].schema.openAPIV3Schema.properties:
  spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {"n{i}": {type: string}}}}}]}
CustomResourceDefinition.spec.versions[].schema.openAPIV3Schema.x-kubernetes-validations:
  spec:
    versions:
      - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-validations: [{rule: "{int} > 0"}]}}}
CustomResourceDefinition.spec.versions[].selectableFields:
  spec: {versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: *schema}, selectableFields: [{jsonPath: .a}]}]}
DaemonSet: &workload
  spec:
    selector: {matchLabels: {app: "{name}"}}
    template: {metadata: {labels: {app: "{name}"}}, spec: {containers: *containers}}
Deployment: *workload
EndpointSlice:
  metadata: {labels: {kubernetes.io/service-name: web}}
  addressType: IPv4
  ports: [{name: served, port: 80}, {name: unserved, port: 81}]
  endpoints: [{addresses: ["10.{ip}"]}]
EndpointSlice.ports:
  ports: [{name: "n{i}", port: 80}]
EphemeralInfra.spec.secrets: &secrets
  spec: {contracts: [{name: n0}], secrets: [{contract: "n{i}", secretsRef: {name: absent}}]}
EventSource:
  spec: {type: Firehose, url: "https://absent.invalid", suspend: true}
HorizontalPodAutoscaler.spec.metrics:
  spec: {metrics: [{type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}]}
Infra.spec.secrets: *secrets
InfraCollection:
  metadata: {name: self}
Ingress:
  spec:
    defaultBackend: &backend {service: {name: web, port: {number: 80}}}
Ingress.spec.rules:
  spec:
    rules: [{http: {paths: [{path: "/n{i}", pathType: Prefix, backend: *backend}]}}]
Job:
  spec: {template: *job}
Job.spec.podFailurePolicy.rules:
  spec: {podFailurePolicy: {rules: [{action: Ignore, onExitCodes: {operator: In, values: ["{number}"]}}]}}
Job.spec.podFailurePolicy.rules[].onPodConditions:
  spec: {podFailurePolicy: {rules: [{action: Ignore, onPodConditions: [{type: "n{i}", status: "True"}]}]}}
Job.spec.successPolicy:
  spec: {completionMode: Indexed, completions: 1, successPolicy: {rules: [{succeededCount: 1}]}}
LocalSubjectAccessReview:
  metadata: {name: null}
  spec: {user: alice, resourceAttributes: {namespace: default}}
MutatingAdmissionPolicy:
  spec: {mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{}"}}]}
NetworkPolicy.spec.egress[].to[].ipBlock.except:
  spec: {egress: [{to: [{ipBlock: {cidr: 10.0.0.0/8, except: ["10.{ip}/32"]}}]}]}
PersistentVolume:
  spec: {capacity: {storage: 1Mi}, accessModes: [ReadWriteOnce]}
PersistentVolume.spec.accessModes: &source
  spec: {hostPath: {path: /a}}
PersistentVolume.spec.capacity: *source
PersistentVolume.spec.iscsi:
  spec: {iscsi: {iqn: "iqn.2001-04.com.example:a"}}
PersistentVolume.spec.mountOptions:
  spec: {nfs: {server: absent.invalid, path: /a}}
PersistentVolumeClaim:
  spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
PersistentVolumeClaim.spec.resources.requests:
  spec: {resources: {requests: {"example.com/n{i}": "1"}}}
Pod:
  spec: {nodeName: "{node}", containers: *containers}
Pod.spec.affinity.podAffinity.requiredDuringSchedulingIgnoredDuringExecution:
  spec: {affinity: {podAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: "n{i}", labelSelector: {}}]}}}
Pod.spec.containers[].resizePolicy:
  spec: {containers: [{name: a, image: localhost/none, resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]}]}
Pod.spec.containers[].volumeDevices:
  spec: {volumes: [{name: n0, persistentVolumeClaim: {claimName: absent}}]}
Pod.spec.containers[].volumeMounts:
  spec:
    volumes: [{name: a, emptyDir: {}}]
    containers: [{name: a, image: localhost/none, volumeMounts: [{name: a, mountPath: "/n{i}"}]}]
Pod.spec.ephemeralContainers:
  spec: {ephemeralContainers: [{name: "e{i}", image: localhost/none}]}
Pod.spec.ephemeralContainers[].volumeDevices:
  spec: {volumes: [{name: n0, persistentVolumeClaim: {claimName: absent}}]}
Pod.spec.ephemeralContainers[].volumeMounts:
  spec:
    volumes: [{name: a, emptyDir: {}}]
    ephemeralContainers: [{name: e, image: localhost/none, volumeMounts: [{name: a, mountPath: "/n{i}"}]}]
Pod.spec.schedulingGates:
  spec: {nodeName: null}
Pod.spec.tolerations:
  spec: {tolerations: &tolerations [{key: "n{i}", operator: Exists}]}
Pod.spec.topologySpreadConstraints:
  spec: {topologySpreadConstraints: [{topologyKey: "n{i}", maxSkew: 1, whenUnsatisfiable: DoNotSchedule, labelSelector: {}}]}
Pod.spec.volumes[].projected.sources[].downwardAPI:
  spec: {volumes: [{name: a, projected: {sources: [{downwardAPI: {items: [{path: "n{i}", fieldRef: {fieldPath: metadata.name}}]}}]}}]}
Pod.status.hostIPs:
  status: {hostIP: 10.1.0.1, hostIPs: [{ip: "10.{ip}"}]}
Pod.status.podIPs:
  status: {podIP: 10.1.0.1, podIPs: [{ip: "10.{ip}"}]}
Pod.status.resourceClaimStatuses:
  spec: {resourceClaims: [{name: n0, resourceClaimName: absent}]}
PriorityLevelConfiguration:
  spec: {type: Limited, limited: {limitResponse: {type: Reject}}}
ReplicaSet: *workload
ResourceClaim.status:
  spec: {devices: {requests: [{name: n0, exactly: {deviceClassName: absent}}]}}
  status: {allocation: {devices: {results: [{request: n0, driver: n0, pool: n0, device: "n{i}"}]}}}
ResourceQuota.spec.scopeSelector:
  spec: {scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: ["n{i}"]}]}}
RuntimeClass.scheduling.tolerations:
  scheduling: {tolerations: *tolerations}
SelfSubjectRulesReview:
  spec: {namespace: default}
Service:
  spec: {ports: [{name: "n{i}", port: "{number}"}]}
Service.spec.clusterIPs:
  spec: {clusterIP: None, clusterIPs: [None]}
Service.spec.loadBalancerSourceRanges:
  spec: {type: LoadBalancer, loadBalancerSourceRanges: ["10.{ip}/32"]}
Service.status.loadBalancer:
  spec: {type: LoadBalancer}
StatefulSet: *workload
StatefulSet.spec.volumeClaimTemplates:
  spec: {volumeClaimTemplates: [{metadata: {name: "n{i}"}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}]}
ValidatingAdmissionPolicy.spec.auditAnnotations:
  spec: {auditAnnotations: [{key: "n{i}", valueExpression: "'a'"}]}
