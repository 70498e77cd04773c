//! The code that reads, writes, compares and prints kinds, built here for all crates above.
//!
//! A crate that reads a Pod needs code for each of its thousand fields. In builds for development the compiler takes it from
//! a crate below, if that has it, and otherwise builds it anew in every crate and in the tests of every crate. It does not
//! share in builds that optimise for speed, so this is not there.

use crate::ApiResource;
use crate::client::decode;
use crate::informer::Object;
use k8s_openapi::api::{
    apps::v1::{ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet},
    autoscaling::v2::HorizontalPodAutoscaler,
    batch::v1::{CronJob, Job},
    coordination::v1::Lease,
    core::v1::{
        ConfigMap, Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod, ReplicationController,
        Secret, Service, ServiceAccount,
    },
    discovery::v1::EndpointSlice,
    networking::v1::{Ingress, NetworkPolicy},
    policy::v1::PodDisruptionBudget,
    rbac::v1::{ClusterRole, ClusterRoleBinding, Role, RoleBinding},
    scheduling::v1::PriorityClass,
    storage::v1::StorageClass,
};
use serde_json::value::RawValue;
use std::any::Any;
use std::fmt::Debug;
use std::sync::Arc;

/// What crates do with a kind: read, write, compare and print it.
pub struct Uses {
    /// From its text.
    pub read: fn(&RawValue) -> serde_json::Result<Arc<dyn Any + Send + Sync>>,
    /// To its text; `None` for another kind.
    pub write: fn(&dyn Any) -> Option<serde_json::Result<Vec<u8>>>,
    /// Whether two are alike.
    pub equal: fn(&dyn Any, &dyn Any) -> bool,
    /// For people who debug; `None` for another kind.
    pub print: fn(&dyn Any) -> Option<String>,
}

const fn uses<K: ApiResource + PartialEq + Debug>() -> Uses {
    Uses {
        read: |text| {
            let object: Object = Arc::new(decode::<K>(text)?);
            Ok(object)
        },
        write: |object| object.downcast_ref::<K>().map(serde_json::to_vec::<K>),
        equal: |one, other| one.downcast_ref::<K>() == other.downcast_ref::<K>(),
        print: |object| object.downcast_ref::<K>().map(|object| format!("{object:?}")),
    }
}

/// Kinds that more than one crate or test reads. Nobody needs the table: that it is here has the code built.
pub static KINDS: &[Uses] = &[
    uses::<ClusterRole>(),
    uses::<ClusterRoleBinding>(),
    uses::<ConfigMap>(),
    uses::<ControllerRevision>(),
    uses::<CronJob>(),
    uses::<DaemonSet>(),
    uses::<Deployment>(),
    uses::<EndpointSlice>(),
    uses::<Endpoints>(),
    uses::<HorizontalPodAutoscaler>(),
    uses::<Ingress>(),
    uses::<Job>(),
    uses::<Lease>(),
    uses::<Namespace>(),
    uses::<NetworkPolicy>(),
    uses::<Node>(),
    uses::<PersistentVolume>(),
    uses::<PersistentVolumeClaim>(),
    uses::<Pod>(),
    uses::<PodDisruptionBudget>(),
    uses::<PriorityClass>(),
    uses::<ReplicaSet>(),
    uses::<ReplicationController>(),
    uses::<Role>(),
    uses::<RoleBinding>(),
    uses::<Secret>(),
    uses::<Service>(),
    uses::<ServiceAccount>(),
    uses::<StatefulSet>(),
    uses::<StorageClass>(),
];
