//! `Cluster` objects: creating one in a workspace creates its logical cluster in the same transaction.

use crate::registry::{Strategy, Transaction};
use crate::storage::{LogicalClusterKind, Part, meta};
use apimachinery::definition::GroupResource;
use apimachinery::status::{ApiError, FieldError, FieldErrorKind};
use async_trait::async_trait;
use serde_json::{Value, json};
use std::fmt::Write as _;

#[derive(Debug)]
pub(super) struct Clusters {
    /// See [`Options::hosts`](crate::registry::Options::hosts).
    pub(super) resource: Option<GroupResource>,
}

#[async_trait]
impl Strategy for Clusters {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        self.resource.as_ref() == Some(resource)
    }

    fn preserve_fields(&self, _part: Part, old: &Value, new: &mut Value) {
        meta::set(meta::object_mut(new, "status"), "logicalCluster", old["status"].get("logicalCluster").cloned());
    }

    async fn before_encode(
        &self,
        transaction: &mut Transaction<'_>,
        old: Option<&Value>,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        if old.is_some() || transaction.target.record.kind != LogicalClusterKind::Workspace {
            return Ok(());
        }
        transaction.create_logical_cluster(&assign_logical_cluster(new)?, LogicalClusterKind::Cluster)
    }
}

/// Derives the logical cluster's name from the object's name and UID, stores it in the status, and returns it. Also
/// adds the finalizer that blocks removal until the cluster is drained.
fn assign_logical_cluster(object: &mut Value) -> Result<String, ApiError> {
    let name = meta::field(object, "name").to_owned();
    let digest = ring::digest::digest(&ring::digest::SHA256, meta::field(object, "uid").as_bytes());
    let mut logical = format!("{name}-");
    for byte in digest.as_ref().iter().take(4) {
        // Writing to a String cannot fail.
        let _ = write!(logical, "{byte:02x}");
    }
    let wrong = apimachinery::validation::dns1123_label(&logical);
    if let Some(why) = wrong.first() {
        let error = FieldError {
            kind: FieldErrorKind::Invalid,
            field: "metadata.name".into(),
            value: Some(name.as_str().into()),
            detail: why.clone(),
        };
        return Err(ApiError::invalid(api::GROUP, meta::text(object, "kind"), &name, &[error]));
    }
    let mut finalizers = meta::finalizers(object);
    if !finalizers.iter().any(|finalizer| finalizer == api::CLUSTER_FINALIZER) {
        finalizers.push(api::CLUSTER_FINALIZER.into());
    }
    meta::metadata_mut(object).insert("finalizers".into(), json!(finalizers));
    meta::object_mut(object, "status").insert("logicalCluster".into(), logical.as_str().into());
    Ok(logical)
}
