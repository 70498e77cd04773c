//! Limits who can write AtprotoRecords, and enforces [`infra::max_objects_per_account`].

use apimachinery::auth::GROUP_MASTERS;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::registry::{Strategy, WriteContext};
use async_trait::async_trait;
use runtime::KeyedMutex;
use serde_json::Value;

/// The admission rules of the kinds that publish or mirror records.
#[derive(Debug, Default)]
pub struct RecordRules {
    /// Serializes the creates of each account, from the count until the commit.
    creates: KeyedMutex<String>,
}

#[async_trait]
impl Strategy for RecordRules {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        infra::max_objects_per_account(resource).is_some()
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        check_writer(context, object)?;
        let resource = context.kind.resource();
        let Some(limit) = infra::max_objects_per_account(resource) else { return Ok(()) };
        let lock = self.creates.lock(context.record.name.to_string()).await;
        context.extensions.insert(lock);
        let mut others = context.reader().list_in(context.record, resource, None).await?;
        others.retain(|other| other["metadata"]["name"] != object["metadata"]["name"]);
        if others.len() >= limit {
            let reason = format!("an account can have at most {limit} {}; delete one", resource.resource);
            return Err(context.forbidden(object, &reason));
        }
        Ok(())
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, _: &Value, new: &mut Value) -> Result<(), ApiError> {
        check_writer(context, new)
    }
}

/// A role with a wildcard, such as that of a pipeline that applies Infra objects, must not confer the power to vouch.
fn check_writer(context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
    if infra::publishes_as_owner(context.kind.resource()) && !context.user.in_group(GROUP_MASTERS) {
        let reason = "only the account's owner can publish records; use `socialweb workspace kubeconfig`";
        return Err(context.forbidden(object, reason));
    }
    Ok(())
}
