//! `v1`, the core group.

mod config;
pub(crate) mod endpoints;
mod limit_range;
pub(crate) mod namespace;
mod node;
pub(crate) mod pod;
mod printers;
mod quota;
mod replication_controller;
pub(crate) mod service;
pub(crate) mod template;
mod volume;
pub(crate) mod volume_claim;

use super::events;
use crate::builtin::common::columns::name_and_created_columns;
use crate::builtin::kind::{Kind, gvk};
use crate::definition::Scope::{self, Cluster, Namespaced};

/// Namespaces do not support `deletecollection`.
const NAMESPACE_VERBS: &[&str] = &["create", "delete", "get", "list", "patch", "update", "watch"];
const PROXY_VERBS: &[&str] = &["create", "delete", "get", "patch", "update"];

pub(super) fn kinds() -> Vec<Kind> {
    let mut kinds = config_kinds();
    kinds.extend(pod_kinds());
    kinds.extend(network_kinds());
    kinds.extend(volume_kinds());
    kinds
}

fn kind(name: &str, plural: &str, scope: Scope) -> Kind {
    Kind::new("", "core.v1", name, plural, scope)
}

fn config_kinds() -> Vec<Kind> {
    vec![
        kind("Namespace", "namespaces", Cluster)
            .short_name("ns")
            .verbs(NAMESPACE_VERBS)
            .status_subresource()
            .subresource("finalize", "Namespace", &["update"])
            .selectable_fields(&["status.phase"])
            .columns(printers::namespace_columns())
            .rules(namespace::NAMESPACE),
        kind("ConfigMap", "configmaps", Namespaced)
            .short_name("cm")
            .columns(printers::config_map_columns())
            .rules(config::CONFIG_MAP),
        kind("Secret", "secrets", Namespaced)
            .selectable_fields(&["type"])
            .columns(printers::secret_columns())
            .rules(config::SECRET),
        kind("ServiceAccount", "serviceaccounts", Namespaced)
            .short_name("sa")
            .subresource_with_gvk("token", gvk("authentication.k8s.io", "v1", "TokenRequest"), &["create"])
            .columns(printers::service_account_columns()),
        kind("Event", "events", Namespaced)
            .short_name("ev")
            .selectable_fields(&[
                "involvedObject.kind",
                "involvedObject.namespace",
                "involvedObject.name",
                "involvedObject.uid",
                "involvedObject.apiVersion",
                "involvedObject.resourceVersion",
                "involvedObject.fieldPath",
                "reason",
                "reportingComponent",
                "source",
                "type",
            ])
            .columns(events::columns())
            .rules(events::EVENT),
        kind("LimitRange", "limitranges", Namespaced)
            .short_name("limits")
            .columns(name_and_created_columns())
            .rules(limit_range::LIMIT_RANGE),
        kind("ResourceQuota", "resourcequotas", Namespaced)
            .short_name("quota")
            .status_subresource()
            .columns(quota::columns())
            .rules(quota::QUOTA),
        // Computed on request and never stored.
        kind("ComponentStatus", "componentstatuses", Cluster)
            .short_name("cs")
            .verbs(&["get", "list"])
            .columns(printers::component_status_columns()),
    ]
}

fn pod_kinds() -> Vec<Kind> {
    vec![
        kind("Pod", "pods", Namespaced)
            .short_name("po")
            .in_all_category()
            .status_subresource()
            .subresource("attach", "PodAttachOptions", &["create", "get"])
            .subresource("binding", "Binding", &["create"])
            .edit_subresource(pod::edit::EPHEMERAL_CONTAINERS)
            .subresource_with_gvk("eviction", gvk("policy", "v1", "Eviction"), &["create"])
            .subresource("exec", "PodExecOptions", &["create", "get"])
            .subresource("log", "Pod", &["get"])
            .subresource("portforward", "PodPortForwardOptions", &["create", "get"])
            .subresource("proxy", "PodProxyOptions", PROXY_VERBS)
            .edit_subresource(pod::edit::RESIZE)
            .selectable_fields(&[
                "spec.nodeName",
                "spec.restartPolicy",
                "spec.schedulerName",
                "spec.serviceAccountName",
                "spec.hostNetwork",
                "status.phase",
                "status.podIP",
                "status.nominatedNodeName",
            ])
            .columns(pod::columns::columns())
            .rules(pod::RULES),
        kind("Binding", "bindings", Namespaced).verbs(&["create"]),
        kind("PodTemplate", "podtemplates", Namespaced)
            .columns(replication_controller::template_columns())
            .rules(replication_controller::POD_TEMPLATE),
        kind("ReplicationController", "replicationcontrollers", Namespaced)
            .short_name("rc")
            .in_all_category()
            .status_subresource()
            .scale_subresource()
            .selectable_fields(&["status.replicas"])
            .columns(replication_controller::columns())
            .rules(replication_controller::CONTROLLER),
        kind("Node", "nodes", Cluster)
            .short_name("no")
            .status_subresource()
            .subresource("proxy", "NodeProxyOptions", PROXY_VERBS)
            .selectable_fields(&["spec.unschedulable"])
            .columns(printers::node_columns())
            .rules(node::NODE),
    ]
}

fn network_kinds() -> Vec<Kind> {
    vec![
        kind("Service", "services", Namespaced)
            .short_name("svc")
            .in_all_category()
            .status_subresource()
            .subresource("proxy", "ServiceProxyOptions", PROXY_VERBS)
            .selectable_fields(&["spec.clusterIP", "spec.type"])
            .columns(printers::service_columns())
            .rules(service::RULES),
        kind("Endpoints", "endpoints", Namespaced)
            .short_name("ep")
            .columns(printers::endpoints_columns())
            .rules(endpoints::ENDPOINTS),
    ]
}

fn volume_kinds() -> Vec<Kind> {
    vec![
        kind("PersistentVolume", "persistentvolumes", Cluster)
            .short_name("pv")
            .status_subresource()
            .columns(volume::columns())
            .rules(volume::VOLUME),
        kind("PersistentVolumeClaim", "persistentvolumeclaims", Namespaced)
            .short_name("pvc")
            .status_subresource()
            .columns(volume_claim::columns())
            .rules(volume_claim::CLAIM),
    ]
}
