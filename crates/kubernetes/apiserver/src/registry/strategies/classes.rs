//! Default StorageClasses, IngressClasses and PriorityClasses.

use crate::registry::{Strategy, WriteContext};
use apimachinery::builtin::admission::{self, classes};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::Value;

/// Assigns the default class to a PersistentVolumeClaim or an Ingress that specifies none.
#[derive(Debug)]
pub(super) struct DefaultClass;

#[async_trait]
impl Strategy for DefaultClass {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        classes::KindWithClass::of(resource).is_some()
    }

    async fn mutate_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        if let Some(classified) = classes::KindWithClass::of(context.kind.resource())
            && classified.needs_default(object)
        {
            let classes = context.reader().list_in(context.record, &classified.classes(), None).await?;
            classified.apply_default(object, &classes);
        }
        Ok(())
    }
}

/// Allows at most one PriorityClass with `globalDefault: true`.
#[derive(Debug)]
pub(super) struct PriorityClasses;

#[async_trait]
impl Strategy for PriorityClasses {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        resource.group == "scheduling.k8s.io" && resource.resource == "priorityclasses"
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        check_global_default(context, object).await
    }

    async fn admit_update(
        &self,
        context: &mut WriteContext<'_>,
        _old: &Value,
        new: &mut Value,
    ) -> Result<(), ApiError> {
        check_global_default(context, new).await
    }
}

async fn check_global_default(context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
    if object["globalDefault"] != true {
        return Ok(());
    }
    let classes = context.reader().list_in(context.record, context.kind.resource(), None).await?;
    admission::check_default(object, &classes).map_err(|reason| context.forbidden(object, &reason))
}

pub(super) fn priority_classes() -> GroupResource {
    GroupResource { group: "scheduling.k8s.io".into(), resource: "priorityclasses".into() }
}
