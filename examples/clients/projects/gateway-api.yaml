# Modelled on the Gateway API: a protected API group, lists with several map keys, nested defaults, many CEL rules.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: gateways.gateway.networking.k8s.io
  annotations:
    api-approved.kubernetes.io: https://github.com/kubernetes-sigs/gateway-api/pull/1
    gateway.networking.k8s.io/bundle-version: v1.4.0
    gateway.networking.k8s.io/channel: standard
spec:
  group: gateway.networking.k8s.io
  scope: Namespaced
  names: {kind: Gateway, listKind: GatewayList, plural: gateways, singular: gateway, shortNames: [gtw], categories: [gateway-api]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Class, type: string, jsonPath: .spec.gatewayClassName}
        - {name: Address, type: string, jsonPath: ".status.addresses[*].value"}
        - {name: Programmed, type: string, jsonPath: '.status.conditions[?(@.type=="Programmed")].status'}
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
              required: [gatewayClassName, listeners]
              properties:
                gatewayClassName: {type: string, minLength: 1, maxLength: 253}
                listeners:
                  type: array
                  minItems: 1
                  maxItems: 64
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items:
                    type: object
                    required: [name, port, protocol]
                    properties:
                      name: {type: string, minLength: 1, maxLength: 253, pattern: '^[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*$'}
                      hostname: {type: string, minLength: 1, maxLength: 253}
                      port: {type: integer, format: int32, minimum: 1, maximum: 65535}
                      protocol: {type: string, minLength: 1, maxLength: 255}
                      allowedRoutes:
                        type: object
                        default: {namespaces: {from: Same}}
                        properties:
                          namespaces:
                            type: object
                            default: {from: Same}
                            properties: {from: {type: string, enum: [All, Selector, Same], default: Same}}
                      tls:
                        type: object
                        properties:
                          mode: {type: string, enum: [Terminate, Passthrough], default: Terminate}
                          certificateRefs:
                            type: array
                            maxItems: 64
                            items:
                              type: object
                              required: [name]
                              properties:
                                group: {type: string, default: "", maxLength: 253}
                                kind: {type: string, default: Secret, minLength: 1, maxLength: 63}
                                name: {type: string, minLength: 1, maxLength: 253}
                  x-kubernetes-validations:
                    - rule: "self.all(l, l.protocol in ['HTTP', 'TCP', 'UDP'] ? !has(l.tls) : true)"
                      message: tls must not be specified for protocols ['HTTP', 'TCP', 'UDP']
                    - rule: "self.all(l1, self.exists_one(l2, l1.port == l2.port && l1.protocol == l2.protocol && (has(l1.hostname) && has(l2.hostname) ? l1.hostname == l2.hostname : !has(l1.hostname) && !has(l2.hostname))))"
                      message: Combination of port, protocol and hostname must be unique for each listener
            status:
              type: object
              default:
                conditions:
                  - {type: Accepted, status: Unknown, reason: Pending, message: Waiting for controller, lastTransitionTime: "1970-01-01T00:00:00Z"}
              properties:
                addresses: {type: array, items: {type: object, properties: {value: {type: string}}}}
                conditions:
                  type: array
                  maxItems: 8
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [lastTransitionTime, message, reason, status, type]
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      lastTransitionTime: {type: string, format: date-time}
