//! Refuses to make a cluster private while a replica of an unsupported release runs.
//!
//! This replica does not start beside such a one, but cannot keep one from starting later. That replica cannot open a private
//! cluster, but it would go on serving one whose nodes are already connected to it.

use super::flags::is_supported;
use api::access::AccessMode;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::registry::{Strategy, WriteContext};
use async_trait::async_trait;
use replicas::Replica;
use serde_json::Value;

pub(crate) struct PrivateClusterGuard(pub(crate) Replica);

impl std::fmt::Debug for PrivateClusterGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PrivateClusterGuard").finish_non_exhaustive()
    }
}

impl PrivateClusterGuard {
    fn check(&self, context: &WriteContext<'_>, old: &Value, new: &Value) -> Result<(), ApiError> {
        let becomes_private =
            AccessMode::of_object(old) == AccessMode::Public && AccessMode::of_object(new) == AccessMode::Private;
        if !becomes_private {
            return Ok(());
        }
        if self.0.table().members.values().all(is_supported) {
            return Ok(());
        }
        let reason = "a replica of this server is too old for private clusters; ask the operator to finish the upgrade";
        Err(context.forbidden(new, reason))
    }
}

#[async_trait]
impl Strategy for PrivateClusterGuard {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.group == api::GROUP && resource.resource == "clusters"
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        self.check(context, &Value::Null, object)
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        self.check(context, old, new)
    }
}
