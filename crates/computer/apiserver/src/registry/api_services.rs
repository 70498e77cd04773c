//! APIServices: which versions of groups somebody else serves, and whether they are available.

use super::definitions::Kind;
use super::logical::LogicalClusterRecord;
use super::manage::Tracking;
use super::value::Stored;
use super::write::Target;
use super::{Registry, failure, keys};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::{Value, json};
use std::sync::Arc;
use store::{KeyRange, RangeOptions};

impl Registry {
    fn api_service_kind(&self) -> Result<&Arc<Kind>, ApiError> {
        let resource = GroupResource { group: "apiregistration.k8s.io".into(), resource: "apiservices".into() };
        self.definitions().resource(&resource).ok_or_else(ApiError::no_such_path)
    }

    /// An APIService by name.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn api_service(
        &self,
        record: &LogicalClusterRecord,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        let target = Target { record, kind: self.api_service_kind()?, namespace: None, name };
        Ok(self.slot(&target).await?.value)
    }

    /// The APIServices that a cluster has of its own. Those of the base layer are all served here.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn api_services(&self, record: &LogicalClusterRecord) -> Result<Vec<Value>, ApiError> {
        let range = KeyRange::prefix(keys::within(self.api_service_kind()?.home(), &record.name, None));
        let found = self.store().range(&range, RangeOptions::default()).await.map_err(failure)?;
        let mut services = Vec::with_capacity(found.entries.len());
        for entry in found.entries {
            if let Some(object) = Stored::decode(&entry.value)?.object() {
                services.push(object.value(entry.modified, None)?);
            }
        }
        Ok(services)
    }

    /// Writes down whether an APIService is available.
    ///
    /// # Errors
    /// When it is gone, or the store fails.
    pub(crate) async fn set_available(
        &self,
        record: &LogicalClusterRecord,
        name: &str,
        condition: &Value,
    ) -> Result<(), ApiError> {
        let target = Target { record, kind: self.api_service_kind()?, namespace: None, name };
        let changed = self.change(&target, false, &Tracking::Own, |object, _| {
            let mut conditions = object["status"]["conditions"].as_array().cloned().unwrap_or_default();
            match conditions.iter_mut().find(|known| known["type"] == condition["type"]) {
                Some(known) => *known = condition.clone(),
                None => conditions.push(condition.clone()),
            }
            object["status"] = json!({"conditions": conditions});
            Ok(())
        });
        changed.await.map(|_| ())
    }
}
