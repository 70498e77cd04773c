# The spec of each CustomResourceDefinition of the snapshot API.
- group: snapshot.storage.k8s.io
  scope: Namespaced
  names: {kind: VolumeSnapshot, listKind: VolumeSnapshotList, singular: volumesnapshot, plural: volumesnapshots, shortNames: [vs]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: ReadyToUse, type: boolean, jsonPath: .status.readyToUse}
        - {name: SourcePVC, type: string, jsonPath: .spec.source.persistentVolumeClaimName}
        - {name: SourceSnapshotContent, type: string, jsonPath: .spec.source.volumeSnapshotContentName}
        - {name: RestoreSize, type: string, jsonPath: .status.restoreSize}
        - {name: SnapshotClass, type: string, jsonPath: .spec.volumeSnapshotClassName}
        - {name: SnapshotContent, type: string, jsonPath: .status.boundVolumeSnapshotContentName}
        - {name: CreationTime, type: date, jsonPath: .status.creationTime}
        - &age {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          type: object
          description: A request for a copy of a claim's data at one instant. A new claim can name it as its dataSource.
          required: [spec]
          properties:
            spec:
              type: object
              description: The data to copy.
              required: [source]
              properties:
                source:
                  type: object
                  description: Exactly one of these fields. It cannot be changed.
                  properties:
                    persistentVolumeClaimName:
                      type: string
                      minLength: 1
                      description: The claim to copy, in the same namespace.
                    volumeSnapshotContentName:
                      type: string
                      minLength: 1
                      description: An existing VolumeSnapshotContent to bind.
                  x-kubernetes-validations:
                    - rule: has(self.persistentVolumeClaimName) != has(self.volumeSnapshotContentName)
                      message: set either persistentVolumeClaimName or volumeSnapshotContentName
                    - {rule: self == oldSelf, message: cannot be changed; create another VolumeSnapshot}
                volumeSnapshotClassName:
                  type: string
                  minLength: 1
                  description: The VolumeSnapshotClass. Omit it to use the default class.
            status:
              type: object
              description: The state of the bound VolumeSnapshotContent.
              properties:
                boundVolumeSnapshotContentName: {type: string, description: The VolumeSnapshotContent that has the data.}
                creationTime: {type: string, format: date-time, description: When the copy was completed.}
                readyToUse: &ready {type: boolean, description: Whether a claim can be restored from the snapshot.}
                restoreSize:
                  x-kubernetes-int-or-string: true
                  description: The least storage that a claim must request to be restored from the snapshot.
                error: &error
                  type: object
                  description: The reason why the snapshot is not ready. It is removed when a retry succeeds.
                  properties:
                    message: {type: string, description: The cause.}
                    time: {type: string, format: date-time, description: When the cause was first reported.}
                volumeGroupSnapshotName: {type: string, description: Not set by the built-in driver.}
- group: snapshot.storage.k8s.io
  scope: Cluster
  names:
    kind: VolumeSnapshotContent
    listKind: VolumeSnapshotContentList
    singular: volumesnapshotcontent
    plural: volumesnapshotcontents
    shortNames: [vsc, vscs]
  versions:
    - name: v1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: ReadyToUse, type: boolean, jsonPath: .status.readyToUse}
        - {name: RestoreSize, type: integer, jsonPath: .status.restoreSize}
        - {name: DeletionPolicy, type: string, jsonPath: .spec.deletionPolicy}
        - {name: Driver, type: string, jsonPath: .spec.driver}
        - {name: VolumeSnapshotClass, type: string, jsonPath: .spec.volumeSnapshotClassName}
        - {name: VolumeSnapshot, type: string, jsonPath: .spec.volumeSnapshotRef.name}
        - {name: VolumeSnapshotNamespace, type: string, jsonPath: .spec.volumeSnapshotRef.namespace}
        - *age
      schema:
        openAPIV3Schema:
          type: object
          description: The stored data of a VolumeSnapshot.
          required: [spec]
          properties:
            spec:
              type: object
              description: The origin of the data, and its owner.
              required: [deletionPolicy, driver, source, volumeSnapshotRef]
              properties:
                deletionPolicy: &policy
                  type: string
                  enum: [Delete, Retain]
                  description: Whether deleting the VolumeSnapshot also deletes its VolumeSnapshotContent and the data.
                driver: &driver {type: string, description: The driver that stores the data. The built-in one is disk.socialweb.computer.}
                source:
                  type: object
                  description: Exactly one of these fields. It cannot be changed.
                  properties:
                    volumeHandle: {type: string, description: The volume to copy.}
                    snapshotHandle: {type: string, description: The existing data of a retained snapshot of this cluster.}
                  x-kubernetes-validations:
                    - {rule: has(self.volumeHandle) != has(self.snapshotHandle), message: set either volumeHandle or snapshotHandle}
                    - {rule: self == oldSelf, message: cannot be changed; create another VolumeSnapshotContent}
                sourceVolumeMode: {type: string, description: "The volumeMode of the copied volume: Filesystem or Block."}
                volumeSnapshotClassName: {type: string, description: The class from which the deletion policy was taken.}
                volumeSnapshotRef:
                  type: object
                  description: The only VolumeSnapshot that may use the data.
                  required: [name, namespace]
                  x-kubernetes-map-type: atomic
                  properties:
                    apiVersion: {type: string}
                    fieldPath: {type: string}
                    kind: {type: string}
                    name: {type: string}
                    namespace: {type: string}
                    resourceVersion: {type: string}
                    uid: {type: string, description: Set when the VolumeSnapshot is bound.}
            status:
              type: object
              description: The state of the data.
              properties:
                creationTime: {type: integer, format: int64, description: "When the copy was completed, in nanoseconds of Unix time."}
                readyToUse: *ready
                restoreSize: {type: integer, format: int64, minimum: 0, description: The capacity of the copied volume in bytes.}
                snapshotHandle: {type: string, description: The name of the data.}
                error: *error
                volumeGroupSnapshotHandle: {type: string, description: Not set by the built-in driver.}
- group: snapshot.storage.k8s.io
  scope: Cluster
  names:
    kind: VolumeSnapshotClass
    listKind: VolumeSnapshotClassList
    singular: volumesnapshotclass
    plural: volumesnapshotclasses
    shortNames: [vsclass, vsclasses]
  versions:
    - name: v1
      served: true
      storage: true
      additionalPrinterColumns:
        - {name: Driver, type: string, jsonPath: .driver}
        - {name: DeletionPolicy, type: string, jsonPath: .deletionPolicy}
        - *age
      schema:
        openAPIV3Schema:
          type: object
          description: The settings for new VolumeSnapshots.
          required: [deletionPolicy, driver]
          properties:
            deletionPolicy: *policy
            driver: *driver
            parameters:
              type: object
              additionalProperties: {type: string}
              description: Settings of the driver. The built-in one has none.
