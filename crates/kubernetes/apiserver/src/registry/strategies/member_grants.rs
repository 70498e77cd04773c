//! Records the member who grants access to a cluster, so that the member's removal can list what still does.

use crate::auth::authorization::RBAC_GROUP;
use crate::auth::members::is_member;
use crate::registry::{Strategy, WriteContext};
use crate::storage::kinds::is_core;
use crate::storage::meta;
use api::account::GRANTED_BY_ANNOTATION;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct MemberGrants;

#[async_trait]
impl Strategy for MemberGrants {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_core(resource, "secrets") || (resource.group == RBAC_GROUP && resource.resource.ends_with("bindings"))
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let is_token = matches!(
            object["type"].as_str(),
            Some("kubernetes.io/service-account-token" | "bootstrap.kubernetes.io/token")
        );
        if is_member(context.user) && (is_token || object["roleRef"].is_object()) {
            annotate(object, &context.user.name);
        }
        Ok(())
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        if !is_member(context.user) {
            return Ok(());
        }
        if old["subjects"] != new["subjects"] {
            annotate(new, &context.user.name);
        } else if let Some(author) = old["metadata"]["annotations"][GRANTED_BY_ANNOTATION].as_str() {
            annotate(new, author);
        }
        Ok(())
    }
}

fn annotate(object: &mut Value, did: &str) {
    meta::object_mut(&mut object["metadata"], "annotations").insert(GRANTED_BY_ANNOTATION.to_owned(), did.into());
}
