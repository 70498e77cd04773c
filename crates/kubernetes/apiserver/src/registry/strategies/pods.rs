//! Pods: the LimitRanger, ServiceAccount, Priority, RuntimeClass and NodeRestriction admission plugins, and graceful
//! deletion.

use super::classes::priority_classes;
use crate::auth::authorization::node::node_name;
use crate::registry::{Strategy, WriteContext};
use crate::storage::kinds::{core, is_core};
use crate::storage::selection::{ListOptions, Selection};
use crate::storage::{Part, meta};
use apimachinery::builtin::admission::{self, PodAdmissionContext, limits};
use apimachinery::definition::{GroupResource, Validate};
use apimachinery::status::ApiError;
use apimachinery::validation::dns1123_subdomain;
use async_trait::async_trait;
use serde_json::Value;
use std::sync::LazyLock;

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
        let may_be_running = !meta::string_field(&object["spec"], "nodeName").is_empty() && !has_terminated(object);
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
        None => default_priority_classes(context).await?,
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

/// Lists the PriorityClasses that may be the default, without decoding the others.
async fn default_priority_classes(context: &WriteContext<'_>) -> Result<Vec<Value>, ApiError> {
    const FIELD: &str = "globalDefault";
    let storage = context.registry.storage();
    let Some(kind) = storage.definitions().resource(&priority_classes()) else { return Ok(Vec::new()) };
    let omits_base = storage.base().range(kind, "", "").all(|(_, class)| class[FIELD] != true);
    let options = ListOptions { omits_base, ..ListOptions::default() };
    let page = storage.list_page(kind, Some(context.record), &Selection::everything(None), &options).await?;
    page.items.iter().filter(|item| item.object.may_contain_field(FIELD)).map(|item| item.value(false)).collect()
}

/// Whether `validate` is the built-in validation of Pods. An embedding program can register another function.
pub(in crate::registry) fn is_built_in_validation(validate: Validate) -> bool {
    static BUILT_IN: LazyLock<Option<Validate>> = LazyLock::new(|| {
        let mut definitions = apimachinery::builtin::all().iter();
        definitions.find(|definition| is_core(&definition.group_resource(), "pods"))?.rules.validate
    });
    BUILT_IN.is_some_and(|built_in| std::ptr::fn_addr_eq(built_in, validate))
}

/// Whether an update cannot add a violation of the built-in rules, which check the spec and annotations: it changes
/// neither of them, or only binds the Pod. The metadata, the status and the schema are validated separately.
pub(in crate::registry) fn keeps_valid_spec(new: &Value, old: &Value) -> bool {
    new["metadata"]["annotations"] == old["metadata"]["annotations"]
        && has_same_spec_except_node(new, old)
        && (new["spec"]["nodeName"] == old["spec"]["nodeName"] || is_valid_binding(new, old))
}

/// Only the `binding` subresource can change both the node and the conditions.
fn is_valid_binding(new: &Value, old: &Value) -> bool {
    old["spec"]["nodeName"].is_null()
        && old["spec"]["schedulingGates"].is_null()
        && new["status"]["conditions"] != old["status"]["conditions"]
        && dns1123_subdomain(meta::string_field(&new["spec"], "nodeName")).is_empty()
}

/// Whether an update leaves all inputs of the Pod's quota usage unchanged.
pub(super) fn keeps_quota_usage(new: &Value, old: &Value) -> bool {
    has_terminated(new) == has_terminated(old) && has_same_spec_except_node(new, old)
}

fn has_terminated(pod: &Value) -> bool {
    matches!(meta::string_field(&pod["status"], "phase"), "Succeeded" | "Failed")
}

fn has_same_spec_except_node(new: &Value, old: &Value) -> bool {
    let [new_fields, old_fields] =
        [new, old].map(|pod| pod["spec"].as_object().into_iter().flatten().filter(|(name, _)| *name != "nodeName"));
    new_fields.eq(old_fields)
}

#[cfg(test)]
mod tests {
    use super::*;
    use apimachinery::builtin::admission::quota;
    use apimachinery::definition::new_violations;
    use apimachinery::patch::merge_patch;
    use serde_json::json;

    #[test]
    fn a_skipped_check_would_have_found_nothing() {
        let definitions = apimachinery::builtin::definitions();
        let rules = definitions.iter().find(|definition| definition.names.plural == "pods").unwrap().rules;
        assert!(is_built_in_validation(rules.validate.unwrap()));
        assert!(!is_built_in_validation(|_, _| Vec::new()));
        let mut pod = json!({"metadata": {"name": "x"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
        rules.default.unwrap()(&mut pod);
        let scheduled = json!({"conditions": [{"type": "PodScheduled", "status": "True"}]});
        // Each patch, and whether it skips the validation of `pod`.
        let patches = [
            (json!({"status": {"phase": "Running"}}), true),
            (json!({"status": {"phase": "Failed"}}), true),
            (json!({"metadata": {"labels": {"a": "b"}}}), true),
            (json!({"spec": {"nodeName": "a"}, "status": scheduled}), true),
            (json!({"spec": {"nodeName": "Not A Name"}, "status": scheduled}), false),
            (json!({"spec": {"nodeName": "b"}}), false),
            (json!({"spec": {"schedulingGates": [{"name": "gate"}]}}), false),
            (json!({"spec": {"activeDeadlineSeconds": 5}}), false),
            (json!({"metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/d": "x"}}}), false),
        ];
        for (first, is_skipped) in &patches {
            let old = merge_patch(&pod, first).unwrap();
            assert_eq!(keeps_valid_spec(&old, &pod), *is_skipped, "{first}");
            for (second, _) in &patches {
                let new = merge_patch(&old, second).unwrap();
                let is_valid = new_violations(rules.validate.unwrap(), &new, Some(&old)).is_empty();
                assert!(is_valid || !keeps_valid_spec(&new, &old), "{first}, then {second}");
                let affects_usage = quota::update_affects_usage(&core("pods"), &old, &new);
                assert!(!affects_usage || !keeps_quota_usage(&new, &old), "{first}, then {second}");
            }
        }
    }
}
