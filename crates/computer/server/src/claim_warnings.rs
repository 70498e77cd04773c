//! Warns the client that creates a PersistentVolumeClaim whose `dataSource` the API drops.
//!
//! Kubernetes drops a source of an unknown kind silently, so a mistyped restore would bind an empty volume.

use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::registry::{Strategy, WriteContext};
use async_trait::async_trait;
use serde_json::Value;

const MESSAGE: &str = "spec.dataSource is ignored, so the volume starts empty; create the claim again with \
    {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot} or {kind: PersistentVolumeClaim}";

/// Adds the warning to the response.
#[derive(Debug)]
pub(crate) struct ClaimWarnings;

#[async_trait]
impl Strategy for ClaimWarnings {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.group.is_empty() && resource.resource == "persistentvolumeclaims"
    }

    // The later hooks see the claim without the dropped field. This one runs twice if admission changes the claim.
    async fn mutate_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let spec = &object["spec"];
        let group_and_kind = ["apiGroup", "kind"].map(|key| spec["dataSource"][key].as_str().unwrap_or_default());
        let is_known =
            matches!(group_and_kind, ["", "PersistentVolumeClaim"] | ["snapshot.storage.k8s.io", "VolumeSnapshot"]);
        let is_dropped = spec["dataSource"].is_object() && spec["dataSourceRef"].is_null() && !is_known;
        if is_dropped && !context.warnings.iter().any(|warning| warning == MESSAGE) {
            context.warnings.push(MESSAGE.to_owned());
        }
        Ok(())
    }
}
