# The fields of an entry are described by `Subject` in cases.rs.
- object:
    apiVersion: v1
    kind: Pod
    spec:
      resourceClaims: [{name: a, resourceClaimTemplateName: a}]
      initContainers: [{name: init, image: i}]
      containers: [{name: a, image: i, resources: {claims: [{name: a}], limits: {example.com/a: "1"}}}]
  sample:
    phase: Running
    hostIP: 10.0.0.1
    hostIPs: [{ip: 10.0.0.1}]
    podIP: 10.1.0.1
    podIPs: [{ip: 10.1.0.1}]
    containerStatuses:
      - {name: a, image: i, imageID: i, ready: true, restartCount: 0, allocatedResourcesStatus: [{name: "claim:a", resources: [{resourceID: a, health: Healthy}]}]}
    extendedResourceClaimStatus:
      resourceClaimName: a
      requestMappings: [{containerName: a, resourceName: example.com/a, requestName: a}]
  writes:
    two families: {status: {podIP: 10.1.0.1, podIPs: [{ip: 10.1.0.1}, {ip: "fd00::1"}]}}
    one family twice: {status: {podIP: 10.1.0.1, podIPs: [{ip: 10.1.0.1}, {ip: 10.1.0.2}]}}
    three addresses: {status: {podIP: 10.1.0.1, podIPs: [{ip: 10.1.0.1}, {ip: "fd00::1"}, {ip: "fd00::2"}]}}
    leading zeros: {status: {podIP: 10.01.0.1}}
    mapped address: {status: {podIP: "::ffff:10.1.0.1"}}
    one host family twice: {status: {hostIP: 10.0.0.1, hostIPs: [{ip: 10.0.0.1}, {ip: 10.0.0.2}]}}
    another first host address: {status: {hostIP: 10.0.0.1, hostIPs: [{ip: 10.0.0.2}]}}
    another QoS class: {status: {qosClass: Guaranteed}}
    unknown claim: {status: {resourceClaimStatuses: [{name: b}]}}
    binding: {subresource: binding, post: {target: {kind: Node, name: a}}}
    binding without a node: {subresource: binding, post: {target: {kind: Node}}}
    binding to another kind: {subresource: binding, post: {target: {kind: Pod, name: a}}}
    binding to an invalid name: {subresource: binding, post: {target: {name: "a/b"}}}
    binding with an invalid annotation: {subresource: binding, post: {metadata: {annotations: {"a b": c}}, target: {name: a}}}
    binding with a numeric annotation: {subresource: binding, post: {metadata: {annotations: {a: 1}}, target: {name: a}}}
    binding of another Pod: {subresource: binding, post: {metadata: {name: other}, target: {name: a}}}
    binding with another UID: {subresource: binding, post: {metadata: {uid: other}, target: {name: a}}}
    eviction: {subresource: eviction, post: {}}
    eviction of another Pod: {subresource: eviction, post: {metadata: {name: other}}}
    eviction with an unknown policy: {subresource: eviction, post: {deleteOptions: {propagationPolicy: Other}}}
    eviction with a grace period as text: {subresource: eviction, post: {deleteOptions: {gracePeriodSeconds: a}}}
    eviction with another UID: {subresource: eviction, post: {deleteOptions: {preconditions: {uid: other}}}}
    ephemeral container: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: e, image: i}]}}}
    ephemeral container without an image: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: e}]}}}
    ephemeral container with an invalid name: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: ../e, image: i}]}}}
    ephemeral container with a used name: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: init, image: i}]}}}
    ephemeral container twice: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: e, image: i}, {name: e, image: i}]}}}
    ephemeral container with an unknown target: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: e, image: i, targetContainerName: b}]}}}
    ephemeral container with a port: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: e, image: i, ports: [{containerPort: 80}]}]}}}
    ephemeral container with a probe: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: e, image: i, livenessProbe: {exec: {command: [a]}}}]}}}
    ephemeral container with a hook: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: e, image: i, lifecycle: {preStop: {exec: {command: [a]}}}}]}}}
    ephemeral container with resources: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: e, image: i, resources: {limits: {cpu: "1"}}}]}}}
    ephemeral container with a restart policy: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: e, image: i, restartPolicy: Always}]}}}
    ephemeral container with a resize policy: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: e, image: i, resizePolicy: [{resourceName: cpu, restartPolicy: NotRequired}]}]}}}
    ephemeral container with an unknown volume: {subresource: ephemeralcontainers, patch: {spec: {ephemeralContainers: [{name: e, image: i, volumeMounts: [{name: v, mountPath: /v}]}]}}}
- object: {apiVersion: v1, kind: Pod, spec: {containers: [{name: a, image: i, resources: {requests: {cpu: "1"}}}]}}
  writes:
    resize: {subresource: resize, patch: {spec: {containers: [{name: a, resources: {requests: {cpu: "2"}}}]}}}
    negative resize: {subresource: resize, patch: {spec: {containers: [{name: a, resources: {requests: {cpu: "-1"}}}]}}}
    resize above the limit: {subresource: resize, patch: {spec: {containers: [{name: a, resources: {requests: {cpu: "2"}, limits: {cpu: "1"}}}]}}}
    resize to another QoS class: {subresource: resize, patch: {spec: {containers: [{name: a, resources: {limits: {cpu: "1", memory: 1Gi}, requests: {cpu: "1", memory: 1Gi}}}]}}}
    resize of storage: {subresource: resize, patch: {spec: {containers: [{name: a, resources: {requests: {cpu: "1", ephemeral-storage: 1Gi}}}]}}}
    resize without the request: {subresource: resize, patch: {spec: {containers: [{name: a, resources: {requests: {memory: 1Gi}}}]}}}
    resize of another container: {subresource: resize, patch: {spec: {containers: [{name: b, image: i, resources: {requests: {cpu: "1"}}}]}}}
    resize with an unknown policy: {subresource: resize, patch: {spec: {containers: [{name: a, resources: {requests: {cpu: "1"}}, resizePolicy: [{resourceName: cpu, restartPolicy: Other}]}]}}}

- object:
    apiVersion: v1
    kind: Pod
    spec:
      restartPolicy: Never
      initContainers: &init [{name: a, image: i}, {name: b, image: i}, {name: sidecar, image: i, restartPolicy: Always}]
      containers: &containers
        - {name: c, image: i}
        - {name: d, image: i}
        - {name: always, image: i, restartPolicy: Always}
        - {name: rule, image: i, restartPolicy: Never, restartPolicyRules: [{action: Restart, exitCodes: {operator: In, values: [1]}}]}
        - {name: other-rule, image: i, restartPolicy: Never, restartPolicyRules: [{action: Restart, exitCodes: {operator: NotIn, values: [1]}}]}
  stored: &terminated
    initContainerStatuses:
      - {name: a, image: i, imageID: i, ready: false, restartCount: 0, state: &success {terminated: {exitCode: 0}}}
      - {name: b, image: i, imageID: i, ready: false, restartCount: 0, state: &failure {terminated: {exitCode: 1}}}
      - {name: sidecar, image: i, imageID: i, ready: false, restartCount: 0, state: *success}
    containerStatuses:
      - {name: c, image: i, imageID: i, ready: false, restartCount: 0, state: *success}
      - {name: d, image: i, imageID: i, ready: false, restartCount: 0, state: *failure}
      - {name: always, image: i, imageID: i, ready: false, restartCount: 0, state: *success}
      - {name: rule, image: i, imageID: i, ready: false, restartCount: 0, state: *failure}
      - {name: other-rule, image: i, imageID: i, ready: false, restartCount: 0, state: *failure}
    ephemeralContainerStatuses:
      - {name: e, image: i, imageID: i, ready: false, restartCount: 0, state: *failure}
  writes: &restarts
    restart of a succeeded init container: {status: {initContainerStatuses: [{name: a, image: i, imageID: i, ready: false, restartCount: 1, state: &running {running: {}}}]}}
    restart of a failed init container: {status: {initContainerStatuses: [{name: b, image: i, imageID: i, ready: false, restartCount: 1, state: *running}]}}
    restart of a sidecar: {status: {initContainerStatuses: [{name: sidecar, image: i, imageID: i, ready: false, restartCount: 1, state: *running}]}}
    restart of a succeeded container: {status: {containerStatuses: [{name: c, image: i, imageID: i, ready: false, restartCount: 1, state: *running}]}}
    restart of a failed container: {status: {containerStatuses: [{name: d, image: i, imageID: i, ready: false, restartCount: 1, state: *running}]}}
    restart by the container's policy: {status: {containerStatuses: [{name: always, image: i, imageID: i, ready: false, restartCount: 1, state: *running}]}}
    restart by a rule: {status: {containerStatuses: [{name: rule, image: i, imageID: i, ready: false, restartCount: 1, state: *running}]}}
    restart against a rule: {status: {containerStatuses: [{name: other-rule, image: i, imageID: i, ready: false, restartCount: 1, state: *running}]}}
    restart of an ephemeral container: {status: {ephemeralContainerStatuses: [{name: e, image: i, imageID: i, ready: false, restartCount: 1, state: *running}]}}
- object: {apiVersion: v1, kind: Pod, spec: {restartPolicy: OnFailure, initContainers: *init, containers: *containers}}
  stored: *terminated
  writes: *restarts
- object: {apiVersion: v1, kind: Pod, spec: {restartPolicy: Always, initContainers: *init, containers: *containers}}
  stored: *terminated
  writes: *restarts
