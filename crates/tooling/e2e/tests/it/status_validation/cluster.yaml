# The fields of an entry are described by `Subject` in cases.rs.
- object: {apiVersion: v1, kind: Namespace}
  sample: {phase: Active}
  writes:
    terminating without a deletion: {status: {phase: Terminating}}
    finalizer: {subresource: finalize, put: {spec: {finalizers: [example.com/a]}}}
    invalid finalizer: {subresource: finalize, put: {spec: {finalizers: ["a b"]}}}
    unqualified finalizer: {subresource: finalize, put: {spec: {finalizers: [a]}}}
- object: {apiVersion: v1, kind: Node}
  sample:
    addresses: [{type: InternalIP, address: 10.0.0.1}]
    capacity: {pods: "1"}
    allocatable: {pods: "1"}
    config:
      active: &config {configMap: {namespace: a, name: a, kubeletConfigKey: a, uid: a, resourceVersion: "1"}}
      assigned: *config
      lastKnownGood: *config
  writes:
    two addresses of one type: {status: {addresses: [{type: InternalIP, address: 10.0.0.1}, {type: InternalIP, address: 10.0.0.2}]}}
- object: {apiVersion: v1, kind: ResourceQuota, spec: {hard: {pods: "1"}}}
  sample: {hard: {pods: "1"}, used: {pods: "1"}}
- object:
    apiVersion: v1
    kind: PersistentVolume
    spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, hostPath: {path: /a}}
  sample: {phase: Available}
- object: {apiVersion: v1, kind: PersistentVolumeClaim, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
  sample:
    phase: Pending
    capacity: {storage: 1Gi}
    allocatedResources: {storage: 1Gi}
    allocatedResourceStatuses: {storage: NodeResizePending}
  writes:
    allocated CPU: {status: {allocatedResources: {cpu: "1"}}}
    allocated extended resource: {status: {allocatedResources: {example.com/a: "1"}}}
    allocated reserved resource: {status: {allocatedResources: {kubernetes.io/a: "1"}}}
- object:
    apiVersion: storage.k8s.io/v1
    kind: VolumeAttachment
    spec: {attacher: a, nodeName: a, source: {persistentVolumeName: a}}
  sample: {attached: true}

- object: {apiVersion: v1, kind: Service, spec: {type: LoadBalancer, ports: [{port: 80}]}}
  sample:
    loadBalancer: {ingress: [{ip: 192.0.2.1, hostname: a.example.com, ipMode: VIP}]}
    conditions: &conditions [{type: A, status: "True", reason: A, message: a, lastTransitionTime: "2026-01-01T00:00:00Z"}]
  writes: &balancer
    address: {status: {loadBalancer: {ingress: [{ip: 192.0.2.1}]}}}
    mapped address: {status: {loadBalancer: {ingress: [{ip: "::ffff:192.0.2.1"}]}}}
    address as a host name: {status: {loadBalancer: {ingress: [{hostname: 192.0.2.1}]}}}
- object: {apiVersion: v1, kind: Service, spec: {ports: [{port: 80}]}}
  writes: *balancer
- object: {apiVersion: networking.k8s.io/v1, kind: Ingress, spec: {defaultBackend: {service: {name: a, port: {number: 80}}}}}
  sample: {loadBalancer: {ingress: [{ip: 192.0.2.1, hostname: a.example.com}]}}
  writes: *balancer
- object: {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, spec: {cidrs: [10.200.0.0/24]}}
  sample: {conditions: *conditions}

- object: &request
    apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    spec:
      signerName: example.com/a
      usages: [client auth]
      request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlIRk1HNENBUUF3RERFS01BZ0dBMVVFQXd3QllUQlpNQk1HQnlxR1NNNDlBZ0VHQ0NxR1NNNDlBd0VIQTBJQQpCUHZobXV2elY3clZaYzhIYjJlVmFiaklFNE5tQTZiMS9zMnFVbXFCc2Ewei9sWm5LQ3R1V2cyUldtTXpkZmU2CnNPNHFETzQwbkxvL25mVEhSRGFIeG95Z0FEQUtCZ2dxaGtqT1BRUURBZ05IQURCRUFpQXN1ZlhlOXRFSkQ2TFAKaG5GaUI0WmdhMGJYUVQ1SHI0bllDWGdlQVNCSElBSWdMUCtDN2J0Y09KWTQyUEo2a3pLOGF6N2tuNVFVSUpYYQpMcUpEVnpTQnpxbz0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
  sample: {conditions: [{type: A, status: "True"}]}
  writes:
    certificate:
      status: &issued
        certificate: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCk1JSUJiakNDQVJPZ0F3SUJBZ0lVQk95OHAySEhnMkJMdG9DaVBSWUY2S0Z0QlY0d0NnWUlLb1pJemowRUF3SXcKRERFS01BZ0dBMVVFQXd3QllUQWVGdzB5TmpFeU1qWXdPRFEzTWpWYUZ3MHlOekF4TWpVd09EUTNNalZhTUF3eApDakFJQmdOVkJBTU1BV0V3V1RBVEJnY3Foa2pPUFFJQkJnZ3Foa2pPUFFNQkJ3TkNBQVQ3NFpycjgxZTYxV1hQCkIyOW5sV200eUJPRFpnT205ZjdOcWxKcWdiR3RNLzVXWnlncmJsb05rVnBqTTNYM3VyRHVLZ3p1Tkp5NlA1MzAKeDBRMmg4YU1vMU13VVRBZEJnTlZIUTRFRmdRVWJBdERTVkxxaE9lUldyQjJXRytoa3o3Wmx3NHdId1lEVlIwagpCQmd3Rm9BVWJBdERTVkxxaE9lUldyQjJXRytoa3o3Wmx3NHdEd1lEVlIwVEFRSC9CQVV3QXdFQi96QUtCZ2dxCmhrak9QUVFEQWdOSkFEQkdBaUVBblJZZFFrMlVOOTdoVTlIb1NCMDR2VkhZdmVVTG1JTDlubytWeW02OEpGc0MKSVFDeTZBbjNBSzRuZ3ZsOHFwbWswanJZNE84NGJYZjg4RWl3Y0E0cktwdm5QQT09Ci0tLS0tRU5EIENFUlRJRklDQVRFLS0tLS0K
    malformed certificate: {status: {certificate: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURS0tLS0tCllRPT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUtLS0tLQo=}}
    approval through the status: {status: {conditions: [&approved {type: Approved, status: "True"}]}}
    approval: {subresource: approval, status: {conditions: [*approved]}}
    false approval: {subresource: approval, status: {conditions: [{type: Approved, status: "False"}]}}
    approval twice: {subresource: approval, status: {conditions: [*approved, *approved]}}
    approval and denial: {subresource: approval, status: {conditions: [*approved, {type: Denied, status: "True"}]}}
    approval without a type: {subresource: approval, status: {conditions: [{type: "", status: "True"}]}}
- object: *request
  stored: *issued
  writes:
    no certificate: {status: {certificate: null}}
- object: *request
  stored: {conditions: [{type: Failed, status: "True"}]}
  writes:
    no longer failed: {status: {conditions: null}}
    no longer failed through the approval: {subresource: approval, status: {conditions: null}}

- object:
    apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: shirts.example.com}
    spec:
      group: example.com
      scope: Cluster
      names: &names {plural: shirts, singular: shirt, kind: Shirt, listKind: ShirtList}
      versions:
        - {name: v1, served: true, storage: true, schema: &schema {openAPIV3Schema: {type: object}}}
        - {name: v2, served: true, storage: false, schema: *schema}
  sample: {acceptedNames: *names, storedVersions: [v1]}
  writes:
    plural with slashes: {status: {acceptedNames: {plural: clusterrolebindings/root/_}}}
    list kind equal to the kind: {status: {acceptedNames: {kind: Shirt, listKind: Shirt}}}
    unknown stored version: {status: {storedVersions: [v1, v3]}}
    storage version not stored: {status: {storedVersions: [v2]}}
- object:
    apiVersion: apiregistration.k8s.io/v1
    kind: APIService
    metadata: {name: v1.local.example.com}
    spec: {group: local.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1}
  sample: {conditions: [{type: Available, status: "True"}]}
- object:
    apiVersion: admissionregistration.k8s.io/v1
    kind: ValidatingAdmissionPolicy
    spec:
      matchConstraints: {resourceRules: [{apiGroups: [a], apiVersions: [v1], operations: [CREATE], resources: [a]}]}
      validations: [{expression: "true"}]
  sample:
    conditions: *conditions
    typeChecking: {expressionWarnings: [{fieldRef: "spec.validations[0].expression", warning: a}]}
  writes:
    blank field reference: {status: {typeChecking: {expressionWarnings: [{fieldRef: " ", warning: a}]}}}
    unclosed field reference: {status: {typeChecking: {expressionWarnings: [{fieldRef: "spec[0", warning: a}]}}}
- object: {apiVersion: flowcontrol.apiserver.k8s.io/v1, kind: FlowSchema, spec: {priorityLevelConfiguration: {name: a}}}
  sample: {conditions: [{type: A, status: "True"}]}
- object:
    apiVersion: flowcontrol.apiserver.k8s.io/v1
    kind: PriorityLevelConfiguration
    spec: {type: Limited, limited: {limitResponse: {type: Reject}}}
  sample: {conditions: [{type: A, status: "True"}]}

- object: &claim
    apiVersion: resource.k8s.io/v1
    kind: ResourceClaim
    spec: {devices: {requests: [{name: a, exactly: {deviceClassName: a}}, {name: b, firstAvailable: [{name: c, deviceClassName: a}]}]}}
  sample: &allocated
    allocation:
      nodeSelector:
        nodeSelectorTerms:
          - matchExpressions: [{key: a, operator: In, values: [a]}]
            matchFields: [{key: metadata.name, operator: In, values: [a]}]
      devices:
        results: [{request: a, driver: a, pool: a, device: a, bindingConditions: [A], bindingFailureConditions: [B]}]
        config: [{source: FromClaim, requests: [a], opaque: {driver: a, parameters: {a: b}}}]
    reservedFor: [{resource: pods, name: a, uid: a}]
    devices: [{driver: a, pool: a, device: a, conditions: *conditions, networkData: {ips: [10.0.0.1/24]}}]
  writes:
    subrequest: {status: {allocation: {devices: {results: [{request: b/c, driver: a, pool: a/b, device: a}]}}}}
    unknown subrequest: {status: {allocation: {devices: {results: [{request: a/c, driver: a, pool: a, device: a}]}}}}
    administrative access: {status: {allocation: {devices: {results: [{request: a, driver: a, pool: a, device: a, adminAccess: true}]}}}}
- object: *claim
  sample: {allocation: {devices: {results: [{request: a, driver: a, pool: a, device: a}]}}}
- object: *claim
  stored: *allocated
  writes:
    another allocation: {status: {allocation: {nodeSelector: null}}}
    deallocation: {status: {allocation: null, reservedFor: null, devices: null}}
    address that is not canonical: {status: {devices: [{driver: a, pool: a, device: a, networkData: {ips: ["fd00:0::1/64"]}}]}}
