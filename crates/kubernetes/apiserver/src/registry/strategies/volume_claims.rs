//! PersistentVolumeClaims: enforces LimitRanges, and allows expansion only if the StorageClass does.

use crate::registry::{Strategy, WriteContext};
use crate::storage::Part;
use crate::storage::kinds::{core, is_core};
use apimachinery::builtin::admission::{classes, limits};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct VolumeClaims;

#[async_trait]
impl Strategy for VolumeClaims {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_core(resource, "persistentvolumeclaims")
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let limit_ranges = context.reader().list_in(context.record, &core("limitranges"), context.namespace).await?;
        limits::check_claim(object, None, &limit_ranges).map_err(|reason| context.forbidden(object, &reason))
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        if context.part == Part::Status || new["spec"]["resources"] == old["spec"]["resources"] {
            return Ok(());
        }
        let limit_ranges = context.reader().list_in(context.record, &core("limitranges"), context.namespace).await?;
        limits::check_claim(new, Some(old), &limit_ranges).map_err(|reason| context.forbidden(new, &reason))?;
        if classes::is_expansion(new, old) {
            let storage_classes = classes::KindWithClass::Claims.classes();
            let class =
                context.reader().get_in(context.record, &storage_classes, None, classes::claim_class(new)).await?;
            classes::check_expansion(old, class.as_ref()).map_err(|reason| context.forbidden(new, &reason))?;
        }
        Ok(())
    }
}
