# Generated. See README.md.
apiVersion: apis.kcp.io/v1alpha1
kind: APIResourceSchema
metadata:
  name: v1alpha1-7ee125ed.hostprocesses.host.socialweb.computer
spec:
  group: host.socialweb.computer
  names:
    kind: HostProcess
    listKind: HostProcessList
    plural: hostprocesses
    singular: hostprocess
  scope: Cluster
  versions:
  - additionalPrinterColumns:
    - jsonPath: ".spec.type"
      name: Type
      type: string
    - jsonPath: ".spec.manager"
      name: Manager
      type: string
    - jsonPath: ".status.phase"
      name: Phase
      type: string
    - jsonPath: ".status.pid"
      name: PID
      type: integer
    - jsonPath: ".metadata.creationTimestamp"
      name: Age
      type: date
    name: v1alpha1
    schema:
      description: "A long-lived process of an installed server. Deleting the object restarts it."
      properties:
        apiVersion:
          type: string
        kind:
          type: string
        metadata:
          type: object
        spec:
          description: "The identity of the process."
          properties:
            host:
              description: "The name of the host."
              type: string
            manager:
              description: "The service manager: systemd, supervisor, or server for OpenBao."
              type: string
            role:
              description: "The installation: gateway or bidder."
              type: string
            type:
              description: "Supervisor, Server, VM or Network."
              type: string
          type: object
        status:
          description: "The observed state."
          properties:
            executable:
              description: "The file that the process executes."
              type: string
            phase:
              description: "Running, or Failed if the process has exited."
              type: string
            pid:
              description: "The process ID on the host."
              type: integer
          type: object
      type: object
    served: true
    storage: true
    subresources: {}
