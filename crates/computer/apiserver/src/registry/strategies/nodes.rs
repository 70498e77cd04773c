//! Nodes: taints a new Node as not ready, and restricts the changes that a node agent makes to its own Node.

use crate::auth::authorization::node::node_name;
use crate::registry::{Strategy, WriteContext};
use crate::storage::kinds::is_core;
use apimachinery::builtin::admission;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct Nodes;

#[async_trait]
impl Strategy for Nodes {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_core(resource, "nodes")
    }

    async fn mutate_create(&self, _context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        admission::taint_new_node(object);
        Ok(())
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let Some(node) = node_name(context.user) else { return Ok(()) };
        admission::check_node_write(node, object, &Value::Null).map_err(|reason| context.forbidden(object, &reason))
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        let Some(node) = node_name(context.user) else { return Ok(()) };
        admission::check_node_write(node, new, old).map_err(|reason| context.forbidden(new, &reason))
    }
}
