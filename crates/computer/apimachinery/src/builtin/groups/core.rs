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
use crate::builtin::common::columns::created;
use crate::builtin::kind::{Kind, gvk};
use crate::definition::Scope::{self, Cluster, Namespaced};

/// Namespaces do not support `deletecollection`.
const NAMESPACE_VERBS: &[&str] = &["create", "delete", "get", "list", "patch", "update", "watch"];
const PROXY: &[&str] = &["create", "delete", "get", "patch", "update"];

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
            .short("ns")
            .verbs(NAMESPACE_VERBS)
            .status()
            .connect("finalize", "Namespace", &["update"])
            .fields(&["status.phase"])
            .columns(printers::namespace())
            .rules(namespace::NAMESPACE),
        kind("ConfigMap", "configmaps", Namespaced)
            .short("cm")
            .columns(printers::config_map())
            .rules(config::CONFIG_MAP),
        kind("Secret", "secrets", Namespaced).fields(&["type"]).columns(printers::secret()).rules(config::SECRET),
        kind("ServiceAccount", "serviceaccounts", Namespaced)
            .short("sa")
            .connect_foreign("token", gvk("authentication.k8s.io", "v1", "TokenRequest"), &["create"])
            .columns(printers::service_account()),
        kind("Event", "events", Namespaced)
            .short("ev")
            .fields(&[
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
            .short("limits")
            .columns(created())
            .rules(limit_range::LIMIT_RANGE),
        kind("ResourceQuota", "resourcequotas", Namespaced)
            .short("quota")
            .status()
            .columns(quota::columns())
            .rules(quota::QUOTA),
        // Computed on request and never stored.
        kind("ComponentStatus", "componentstatuses", Cluster)
            .short("cs")
            .verbs(&["get", "list"])
            .columns(printers::component_status()),
    ]
}

fn pod_kinds() -> Vec<Kind> {
    vec![
        kind("Pod", "pods", Namespaced)
            .short("po")
            .all()
            .status()
            .connect("attach", "PodAttachOptions", &["create", "get"])
            .connect("binding", "Binding", &["create"])
            .edit(pod::edit::EPHEMERAL_CONTAINERS)
            .connect_foreign("eviction", gvk("policy", "v1", "Eviction"), &["create"])
            .connect("exec", "PodExecOptions", &["create", "get"])
            .connect("log", "Pod", &["get"])
            .connect("portforward", "PodPortForwardOptions", &["create", "get"])
            .connect("proxy", "PodProxyOptions", PROXY)
            .edit(pod::edit::RESIZE)
            .fields(&[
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
            .short("rc")
            .all()
            .status()
            .scale()
            .fields(&["status.replicas"])
            .columns(replication_controller::columns())
            .rules(replication_controller::CONTROLLER),
        kind("Node", "nodes", Cluster)
            .short("no")
            .status()
            .connect("proxy", "NodeProxyOptions", PROXY)
            .fields(&["spec.unschedulable"])
            .columns(printers::node())
            .rules(node::NODE),
    ]
}

fn network_kinds() -> Vec<Kind> {
    vec![
        kind("Service", "services", Namespaced)
            .short("svc")
            .all()
            .status()
            .connect("proxy", "ServiceProxyOptions", PROXY)
            .fields(&["spec.clusterIP", "spec.type"])
            .columns(printers::service())
            .rules(service::RULES),
        kind("Endpoints", "endpoints", Namespaced)
            .short("ep")
            .columns(printers::endpoints())
            .rules(endpoints::ENDPOINTS),
    ]
}

fn volume_kinds() -> Vec<Kind> {
    vec![
        kind("PersistentVolume", "persistentvolumes", Cluster)
            .short("pv")
            .status()
            .columns(volume::columns())
            .rules(volume::VOLUME),
        kind("PersistentVolumeClaim", "persistentvolumeclaims", Namespaced)
            .short("pvc")
            .status()
            .columns(volume_claim::columns())
            .rules(volume_claim::CLAIM),
    ]
}
