# The fields of an entry are described by `Subject` in cases.rs.
- object:
    apiVersion: apps/v1
    kind: Deployment
    spec: &workload
      selector: {matchLabels: {app: a}}
      template: &template
        metadata: {labels: {app: a}}
        spec: {containers: [{name: c, image: i}]}
  sample: {replicas: 3, updatedReplicas: 2, readyReplicas: 2, availableReplicas: 1}
  writes: &scale
    negative scale: {subresource: scale, patch: {spec: {replicas: -1}}}
    largest scale: {subresource: scale, patch: {spec: {replicas: 2147483647}}}
    scale above 32 bits: {subresource: scale, patch: {spec: {replicas: 2147483648}}}
    scale as text: {subresource: scale, patch: {spec: {replicas: "1"}}}
    scale with a negative status: {subresource: scale, patch: {status: {replicas: -1}}}
    scale with an invalid label: {subresource: scale, patch: {metadata: {labels: {"a b": c}}}}
    scale with another name: {subresource: scale, patch: {metadata: {name: other}}}
    invalid label: {patch: {metadata: {annotations: {"a b": c}}}}
- object: {apiVersion: apps/v1, kind: Deployment, spec: *workload}
  stored: &collided {collisionCount: 2}
  writes: &collisions
    more collisions: {status: {collisionCount: 3}}
    fewer collisions: {status: {collisionCount: 1}}
    no collisions: {status: {collisionCount: null}}
- object: {apiVersion: apps/v1, kind: ReplicaSet, spec: *workload}
  sample: &replicas {replicas: 3, fullyLabeledReplicas: 2, readyReplicas: 2, availableReplicas: 1}
  writes: *scale
- object: {apiVersion: v1, kind: ReplicationController, spec: {selector: {app: a}, template: *template}}
  sample: *replicas
  writes: *scale
- object: {apiVersion: apps/v1, kind: StatefulSet, spec: *workload}
  sample: {replicas: 3, currentReplicas: 2, updatedReplicas: 2, readyReplicas: 2, availableReplicas: 1}
  writes: *scale
- object: {apiVersion: apps/v1, kind: StatefulSet, spec: *workload}
  stored: *collided
  writes: *collisions
- object: {apiVersion: apps/v1, kind: DaemonSet, spec: *workload}
  sample: {currentNumberScheduled: 1, desiredNumberScheduled: 1, numberMisscheduled: 0, numberReady: 1}
- object: {apiVersion: apps/v1, kind: DaemonSet, spec: *workload}
  stored: *collided
  writes: *collisions

- object:
    apiVersion: batch/v1
    kind: Job
    spec: &indexed
      completionMode: Indexed
      completions: 10
      backoffLimitPerIndex: 1
      template: &once {spec: {restartPolicy: Never, containers: [{name: c, image: i}]}}
  sample: {active: 2, ready: 1, completedIndexes: "0,2-4", failedIndexes: "5"}
  writes:
    last index: {status: {completedIndexes: "0-9"}}
    index beyond completions: {status: {completedIndexes: "0-10"}}
    huge interval: {status: {completedIndexes: "0-2147483645"}}
    failed index beyond completions: {status: {failedIndexes: "10"}}
    reversed interval: {status: {completedIndexes: "3-1"}}
    interval of one: {status: {completedIndexes: "3-3"}}
    unordered indexes: {status: {completedIndexes: "3,1"}}
    repeated index: {status: {completedIndexes: "1-3,3"}}
    negative index: {status: {completedIndexes: "-1"}}
    signed index: {status: {completedIndexes: "+1"}}
    three bounds: {status: {completedIndexes: "1-2-3"}}
    trailing comma: {status: {completedIndexes: "1,"}}
    overlapping indexes: {status: {completedIndexes: "0,4-6", failedIndexes: "1-2,6"}}
    interleaved indexes: {status: {completedIndexes: "0,4-6", failedIndexes: "1-3,7"}}
    succeeded and failed Pod: {status: {uncountedTerminatedPods: {succeeded: [a], failed: [a]}}}
- object: &job {apiVersion: batch/v1, kind: Job, spec: {template: *once}}
  writes:
    completed indexes without Indexed: {status: {completedIndexes: "0"}}
    failed indexes without a limit per index: {status: {failedIndexes: "0"}}
    empty failed indexes without a limit per index: {status: {failedIndexes: ""}}
    complete:
      status: &complete
        startTime: &early "2026-01-01T00:00:00Z"
        completionTime: &late "2026-01-02T00:00:00Z"
        conditions: &completed
          - &met {type: SuccessCriteriaMet, status: "True"}
          - &done {type: Complete, status: "True"}
    failed:
      status: &failed
        startTime: *early
        conditions: &failure
          - &target {type: FailureTarget, status: "True"}
          - &lost {type: Failed, status: "True"}
    complete before the start: {status: {startTime: *late, completionTime: *early, conditions: *completed}}
    complete without a start: {status: {completionTime: *late, conditions: *completed}}
    complete without a time: {status: {startTime: *early, conditions: *completed}}
    complete without criteria: {status: {startTime: *early, completionTime: *late, conditions: [*done]}}
    complete and failed: {status: {startTime: *early, completionTime: *late, conditions: [*met, *done, *target, *lost]}}
    failed without a target: {status: {startTime: *early, conditions: [*lost]}}
    failed without a start: {status: {conditions: *failure}}
    succeeding and failing: {status: {conditions: [*met, *target]}}
    succeeding: {status: {conditions: [*met]}}
    failed with active Pods: {status: {startTime: *early, conditions: *failure, active: 1}}
    failed with terminating Pods: {status: {startTime: *early, conditions: *failure, terminating: 1}}
    failed with uncounted Pods: {status: {startTime: *early, conditions: *failure, uncountedTerminatedPods: {failed: [a]}}}
- object: *job
  stored: *complete
  writes:
    no longer complete: {status: {completionTime: null, conditions: [*met]}}
    later completion: {status: {completionTime: "2026-01-03T00:00:00Z"}}
    further condition: {status: {conditions: [*met, *done, {type: Other, status: "True"}]}}
- object: *job
  stored: *failed
  writes:
    no longer failed: {status: {conditions: [*target]}}
- object: *job
  stored: &running {startTime: *early, succeeded: 2, failed: 2, conditions: [*target]}
  writes: &progress
    fewer successes: {status: {succeeded: 1}}
    fewer failures: {status: {failed: 1}}
    later start: {status: {startTime: *late}}
    no start: {status: {startTime: null}}
    no longer failing: {status: {conditions: null}}
- object:
    apiVersion: batch/v1
    kind: Job
    spec: {suspend: true, completionMode: Indexed, completions: 3, parallelism: 3, template: *once}
  stored: *running
  writes: *progress
- object: *job
  stored: {startTime: *early, conditions: [{type: Suspended, status: "True"}]}
  writes:
    resumed: {status: {startTime: *late, conditions: [{type: Suspended, status: "False"}]}}
- object: *job
  stored: {conditions: [*met]}
  writes:
    no longer succeeding: {status: {conditions: null}}
- object: {apiVersion: batch/v1, kind: Job, spec: {suspend: true, template: *once}}
  writes:
    suspended and complete without a start: {status: {completionTime: *late, conditions: *completed}}
- object: {apiVersion: batch/v1, kind: CronJob, spec: {schedule: "0 0 1 1 *", jobTemplate: {spec: {template: *once}}}}
  sample: {}

- object:
    apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    spec: &autoscaler {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}}
  sample: {currentReplicas: 1, desiredReplicas: 1}
- object: {apiVersion: autoscaling/v1, kind: HorizontalPodAutoscaler, spec: *autoscaler}
  sample: {currentReplicas: 1, desiredReplicas: 1}
- object: {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {minAvailable: 1}}
  sample:
    currentHealthy: 1
    desiredHealthy: 1
    disruptionsAllowed: 0
    expectedPods: 1
    conditions: [{type: A, status: "True", reason: A, message: a, lastTransitionTime: *early}]
