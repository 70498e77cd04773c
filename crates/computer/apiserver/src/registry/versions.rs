//! What admission asks of the registry: kinds by their names, their objects, and objects in another version.

use super::definitions::Kind;
use super::logical::LogicalClusterRecord;
use super::value::Stored;
use super::write::Target;
use super::{Registry, meta};
use apimachinery::selector::LabelSelector;
use apimachinery::status::ApiError;
use serde_json::Value;
use std::sync::Arc;

impl Registry {
    /// The kind of this name in a group and version, as a cluster serves it.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn kind_of(
        &self,
        record: &LogicalClusterRecord,
        group: &str,
        version: &str,
        kind: &str,
    ) -> Result<Option<Arc<Kind>>, ApiError> {
        let is_it = |known: &&Arc<Kind>| {
            let gvk = &known.gvk;
            gvk.kind == kind && gvk.group == group && gvk.version == version
        };
        if let Some(known) = self.definitions().served_in(record.kind).filter(|known| known.is_stored()).find(is_it) {
            return Ok(Some(Arc::clone(known)));
        }
        Ok(self.custom_kinds(record).await?.0.iter().find(is_it).cloned())
    }

    /// An object of a kind, built-in or not.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn object(
        &self,
        record: &LogicalClusterRecord,
        kind: &Kind,
        namespace: Option<&str>,
        name: &str,
    ) -> Result<Option<Value>, ApiError> {
        Ok(self.slot(&Target { record, kind, namespace, name }).await?.value)
    }

    /// The objects of a kind that a selector selects.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn selected(
        &self,
        record: &LogicalClusterRecord,
        kind: &Kind,
        namespace: Option<&str>,
        labels: &LabelSelector,
    ) -> Result<Vec<Value>, ApiError> {
        let mut objects = self.list_values(kind, record, namespace).await?;
        objects.retain(|object| labels.matches(&object["metadata"]["labels"]));
        Ok(objects)
    }

    /// An object of one version of a kind as an object of another.
    ///
    /// # Errors
    /// When it cannot be converted.
    pub(crate) async fn in_version(
        &self,
        record: &LogicalClusterRecord,
        from: &Kind,
        to: &Kind,
        object: &Value,
    ) -> Result<Value, ApiError> {
        let kept = Stored::decode(&self.keep(from, record, object).await?)?.object();
        let kept = kept.ok_or_else(|| ApiError::internal("what was kept of an object is none"))?;
        let mut shown = self.show(to, Some(record), kept).await?.bare()?;
        // It is not kept with the object.
        let version = object["metadata"].get("resourceVersion").cloned();
        meta::set(meta::of(&mut shown), "resourceVersion", version);
        Ok(shown)
    }
}
