//! Pods: the LimitRanger, ServiceAccount, Priority, RuntimeClass and NodeRestriction admission plugins, and graceful
//! deletion.

use super::classes::priority_classes;
use crate::auth::authorization::node::node_name;
use crate::registry::{Strategy, WriteContext};
use crate::storage::kinds::{core, is_core};
use crate::storage::{Part, meta};
use apimachinery::builtin::admission::{self, PodAdmissionContext, limits};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use serde_json::Value;

#[derive(Debug)]
pub(super) struct Pods {
    pub(super) default_grace_seconds: i64,
}

#[async_trait]
impl Strategy for Pods {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        is_core(resource, "pods")
    }

    async fn mutate_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let related = read_related_objects(context, object).await?;
        admission::mutate(object, &related).map_err(|reason| context.forbidden(object, &reason))?;
        context.extensions.insert(related);
        Ok(())
    }

    async fn admit_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        let related = context.extensions.get().expect("mutate_create runs first and stores the related objects");
        admission::check(object, related).map_err(|reason| context.forbidden(object, &reason))
    }

    fn mutate_update(&self, part: Part, _old: &Value, new: &mut Value) {
        if part == Part::Main {
            admission::mutate_update(new);
        }
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        if let Some(node) = node_name(context.user) {
            admission::check_pod_status(node, new, old).map_err(|reason| context.forbidden(new, &reason))?;
        }
        // Only subresources such as `resize` can change the resources of a Pod.
        if matches!(context.part, Part::Edit(_)) && new["spec"] != old["spec"] {
            let limit_ranges =
                context.reader().list_in(context.record, &core("limitranges"), context.namespace).await?;
            limits::check_pod(new, Some(old), &limit_ranges).map_err(|reason| context.forbidden(new, &reason))?;
        }
        Ok(())
    }

    fn grace_period_seconds(&self, object: &Value, requested: Option<i64>) -> Option<i64> {
        let may_be_running = !meta::string_field(&object["spec"], "nodeName").is_empty()
            && !matches!(meta::string_field(&object["status"], "phase"), "Succeeded" | "Failed");
        let from_spec = object["spec"]["terminationGracePeriodSeconds"].as_i64();
        may_be_running.then(|| requested.or(from_spec).unwrap_or(self.default_grace_seconds))
    }
}

/// Reads the objects that the admission plugins need for a new Pod.
async fn read_related_objects(context: &WriteContext<'_>, pod: &Value) -> Result<PodAdmissionContext, ApiError> {
    let (reader, cluster_record, namespace) = (context.reader(), context.record, context.namespace);
    let dependencies = admission::dependencies(pod);
    let classes = priority_classes();
    let priority_classes = match dependencies.priority_class {
        Some(name) => reader.get_in(cluster_record, &classes, None, Some(name)).await?.into_iter().collect(),
        None => reader.list_in(cluster_record, &classes, None).await?,
    };
    let runtimes = GroupResource { group: "node.k8s.io".into(), resource: "runtimeclasses".into() };
    Ok(PodAdmissionContext {
        limit_ranges: reader.list_in(cluster_record, &core("limitranges"), namespace).await?,
        service_account: reader
            .get_in(cluster_record, &core("serviceaccounts"), namespace, dependencies.service_account)
            .await?,
        priority_classes,
        runtime_class: reader.get_in(cluster_record, &runtimes, None, dependencies.runtime_class).await?,
    })
}
