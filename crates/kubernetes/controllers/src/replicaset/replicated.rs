//! Adapts ReplicationControllers to the ReplicaSet logic.

use crate::compact::Workload;
use crate::meta::{labels, may_select};
use controller_runtime::ApiResource;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetSpec, ReplicaSetStatus};
use k8s_openapi::api::core::v1::{ReplicationController, ReplicationControllerCondition, ReplicationControllerStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use std::borrow::Cow;

/// A kind that can be reconciled as a ReplicaSet.
pub(super) trait Replicated: ApiResource + Workload {
    /// Name of its controller.
    const CONTROLLER: &'static str;
    /// The source component of its events.
    const COMPONENT: &'static str;

    /// Converts the object to a ReplicaSet.
    fn as_set(&self) -> Cow<'_, ReplicaSet>;

    /// Whether its selector matches a Pod.
    fn selects(&self, pod: &ObjectMeta) -> bool;

    /// Returns a copy with the new status, or `None` if the status is unchanged.
    fn with_status(&self, status: ReplicaSetStatus) -> Option<Self>;
}

impl Replicated for ReplicaSet {
    const CONTROLLER: &'static str = "replicasets";
    const COMPONENT: &'static str = "replicaset-controller";

    fn as_set(&self) -> Cow<'_, ReplicaSet> {
        Cow::Borrowed(self)
    }

    fn selects(&self, pod: &ObjectMeta) -> bool {
        may_select(self.spec.as_ref().map(|spec| &spec.selector), pod)
    }

    fn with_status(&self, status: ReplicaSetStatus) -> Option<Self> {
        let status = Some(status);
        (self.status != status).then(|| Self { status, ..self.clone() })
    }
}

impl Replicated for ReplicationController {
    const CONTROLLER: &'static str = "replicationcontrollers";
    const COMPONENT: &'static str = "replication-controller";

    fn as_set(&self) -> Cow<'_, ReplicaSet> {
        let spec = self.spec.clone().map(|spec| ReplicaSetSpec {
            min_ready_seconds: spec.min_ready_seconds,
            replicas: spec.replicas,
            selector: LabelSelector { match_labels: spec.selector, match_expressions: None },
            template: spec.template,
        });
        Cow::Owned(ReplicaSet { metadata: self.metadata.clone(), spec, status: self.status.clone().map(to_set_status) })
    }

    fn selects(&self, pod: &ObjectMeta) -> bool {
        let selector = self.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        selector.is_some_and(|selector| selector.iter().all(|(key, value)| labels(pod).get(key) == Some(value)))
    }

    fn with_status(&self, status: ReplicaSetStatus) -> Option<Self> {
        let status = Some(to_controller_status(status));
        (self.status != status).then(|| Self { status, ..self.clone() })
    }
}

fn to_set_status(status: ReplicationControllerStatus) -> ReplicaSetStatus {
    let condition = |condition: ReplicationControllerCondition| ReplicaSetCondition {
        last_transition_time: condition.last_transition_time,
        message: condition.message,
        reason: condition.reason,
        status: condition.status,
        type_: condition.type_,
    };
    ReplicaSetStatus {
        available_replicas: status.available_replicas,
        conditions: status.conditions.map(|conditions| conditions.into_iter().map(condition).collect()),
        fully_labeled_replicas: status.fully_labeled_replicas,
        observed_generation: status.observed_generation,
        ready_replicas: status.ready_replicas,
        replicas: status.replicas,
        terminating_replicas: None,
    }
}

/// Drops `terminatingReplicas`, which a ReplicationController does not have.
fn to_controller_status(status: ReplicaSetStatus) -> ReplicationControllerStatus {
    let condition = |condition: ReplicaSetCondition| ReplicationControllerCondition {
        last_transition_time: condition.last_transition_time,
        message: condition.message,
        reason: condition.reason,
        status: condition.status,
        type_: condition.type_,
    };
    ReplicationControllerStatus {
        available_replicas: status.available_replicas,
        conditions: status.conditions.map(|conditions| conditions.into_iter().map(condition).collect()),
        fully_labeled_replicas: status.fully_labeled_replicas,
        observed_generation: status.observed_generation,
        ready_replicas: status.ready_replicas,
        replicas: status.replicas,
    }
}
