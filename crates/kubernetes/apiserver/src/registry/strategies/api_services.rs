//! APIServices: rejects reserved groups, and provides the reads and the status write that the aggregator needs.

use super::crds::check_group_not_reserved;
use crate::registry::field_manager::FieldTracking;
use crate::registry::{Registry, Strategy, WriteContext};
use crate::storage::encoding::Stored;
use crate::storage::{Kind, LogicalClusterRecord, Target, keys, store_error};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::{Value, json};
use std::sync::Arc;
use store::{KeyRange, RangeOptions};

#[derive(Debug)]
pub(super) struct ApiServices;

impl Strategy for ApiServices {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.group == "apiregistration.k8s.io" && resource.resource == "apiservices"
    }

    fn validate_create(&self, context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
        check_group_not_reserved(context, object)
    }
}

fn api_service_kind(registry: &Registry) -> Result<&Arc<Kind>, ApiError> {
    let resource = GroupResource { group: "apiregistration.k8s.io".into(), resource: "apiservices".into() };
    registry.definitions().resource(&resource).ok_or_else(ApiError::no_such_path)
}

/// Reads an APIService by name.
pub(crate) async fn get(
    registry: &Registry,
    cluster_record: &LogicalClusterRecord,
    name: &str,
) -> Result<Option<Value>, ApiError> {
    let target = Target { record: cluster_record, kind: api_service_kind(registry)?, namespace: None, name };
    Ok(registry.storage().read_state(&target).await?.value)
}

/// Lists a cluster's stored APIServices. The built-in ones, which are served from memory, are skipped because none of
/// them refers to an extension API server.
pub(crate) async fn list_stored(
    registry: &Registry,
    cluster_record: &LogicalClusterRecord,
) -> Result<Vec<Value>, ApiError> {
    let range = KeyRange::prefix(keys::cluster_prefix(
        api_service_kind(registry)?.storage_resource(),
        &cluster_record.name,
        None,
    ));
    let found = registry.store().range(&range, RangeOptions::default()).await.map_err(store_error)?;
    let mut services = Vec::with_capacity(found.entries.len());
    for entry in found.entries.iter().filter(|entry| keys::is_well_formed(&entry.key)) {
        if let Some(object) = Stored::decode(&entry.value)?.object() {
            services.push(object.value(entry.modified, None)?);
        }
    }
    Ok(services)
}

/// Sets the `Available` condition. Fails with 404 if the APIService has been deleted.
pub(crate) async fn set_available(
    registry: &Registry,
    cluster_record: &LogicalClusterRecord,
    name: &str,
    condition: &Value,
) -> Result<(), ApiError> {
    let target = Target { record: cluster_record, kind: api_service_kind(registry)?, namespace: None, name };
    let update = registry.modify(&target, false, &FieldTracking::Internal, |object, _| {
        let mut conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
        match conditions.iter_mut().find(|existing| existing["type"] == condition["type"]) {
            Some(existing) => *existing = condition.clone(),
            None => conditions.push(condition.clone()),
        }
        object["status"] = json!({"conditions": conditions});
        Ok(())
    });
    update.await.map(|_| ())
}
