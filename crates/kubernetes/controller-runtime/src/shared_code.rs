//! Instantiates the generic code of common kinds once, to speed up debug builds.
//!
//! The serde code for a kind such as Pod is very large. In debug builds, rustc reuses instantiations from dependencies
//! (`share-generics`); otherwise each crate and test binary would compile its own. Optimized builds do not share
//! generics, so they omit this module.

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

/// The operations that are instantiated for a kind.
pub struct Uses {
    /// Deserializes an object.
    pub read: fn(&RawValue) -> serde_json::Result<Arc<dyn Any + Send + Sync>>,
    /// Serializes an object. Returns `None` for another kind.
    pub write: fn(&dyn Any) -> Option<serde_json::Result<Vec<u8>>>,
    /// Compares two objects.
    pub equal: fn(&dyn Any, &dyn Any) -> bool,
    /// Formats an object with `Debug`. Returns `None` for another kind.
    pub print: fn(&dyn Any) -> Option<String>,
}

const fn instantiate<K: ApiResource + PartialEq + Debug>() -> Uses {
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

/// Kinds that several crates use. The table is never read; it exists to force the instantiations.
pub static KINDS: &[Uses] = &[
    instantiate::<ClusterRole>(),
    instantiate::<ClusterRoleBinding>(),
    instantiate::<ConfigMap>(),
    instantiate::<ControllerRevision>(),
    instantiate::<CronJob>(),
    instantiate::<DaemonSet>(),
    instantiate::<Deployment>(),
    instantiate::<EndpointSlice>(),
    instantiate::<Endpoints>(),
    instantiate::<HorizontalPodAutoscaler>(),
    instantiate::<Ingress>(),
    instantiate::<Job>(),
    instantiate::<Lease>(),
    instantiate::<Namespace>(),
    instantiate::<NetworkPolicy>(),
    instantiate::<Node>(),
    instantiate::<PersistentVolume>(),
    instantiate::<PersistentVolumeClaim>(),
    instantiate::<Pod>(),
    instantiate::<PodDisruptionBudget>(),
    instantiate::<PriorityClass>(),
    instantiate::<ReplicaSet>(),
    instantiate::<ReplicationController>(),
    instantiate::<Role>(),
    instantiate::<RoleBinding>(),
    instantiate::<Secret>(),
    instantiate::<Service>(),
    instantiate::<ServiceAccount>(),
    instantiate::<StatefulSet>(),
    instantiate::<StorageClass>(),
];
