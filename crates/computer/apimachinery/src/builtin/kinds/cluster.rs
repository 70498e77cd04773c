//! What a cluster is made of: `coordination.k8s.io`, `discovery.k8s.io`, `events.k8s.io`, `networking.k8s.io`,
//! `node.k8s.io`, `resource.k8s.io` and `storage.k8s.io`.

use super::Kind;
use crate::builtin::{
    addresses, cluster, csi, devices, endpoints, events, networking, printers, runtime_class, storage,
};
use crate::definition::Scope::{Cluster, Namespaced};

pub(super) fn coordination() -> Vec<Kind> {
    vec![
        Kind::new("coordination.k8s.io", "coordination.v1", "Lease", "leases", Namespaced)
            .columns(printers::lease())
            .rules(cluster::LEASE),
    ]
}

pub(super) fn discovery() -> Vec<Kind> {
    vec![
        Kind::new("discovery.k8s.io", "discovery.v1", "EndpointSlice", "endpointslices", Namespaced)
            .columns(printers::endpoint_slice())
            .rules(endpoints::ENDPOINT_SLICE),
    ]
}

pub(super) fn events() -> Vec<Kind> {
    vec![
        Kind::new("events.k8s.io", "events.v1", "Event", "events", Namespaced)
            .short("ev")
            .fields(&[
                "reason",
                "regarding.kind",
                "regarding.namespace",
                "regarding.name",
                "regarding.uid",
                "regarding.apiVersion",
                "regarding.resourceVersion",
                "regarding.fieldPath",
                "reportingController",
                "type",
            ])
            .columns(events::columns())
            .rules(events::NEWER)
            .kept_as(events::kept_as()),
    ]
}

pub(super) fn networking() -> Vec<Kind> {
    let kind = |name, plural, scope| Kind::new("networking.k8s.io", "networking.v1", name, plural, scope);
    vec![
        kind("Ingress", "ingresses", Namespaced)
            .short("ing")
            .status()
            .columns(networking::ingress_columns())
            .rules(networking::INGRESS),
        kind("IngressClass", "ingressclasses", Cluster)
            .columns(networking::ingress_class_columns())
            .rules(networking::INGRESS_CLASS),
        kind("NetworkPolicy", "networkpolicies", Namespaced)
            .short("netpol")
            .columns(networking::network_policy_columns())
            .rules(networking::NETWORK_POLICY),
        kind("IPAddress", "ipaddresses", Cluster)
            .short("ip")
            .columns(addresses::address_columns())
            .rules(addresses::ADDRESS),
        kind("ServiceCIDR", "servicecidrs", Cluster)
            .status()
            .columns(addresses::range_columns())
            .rules(addresses::RANGE),
    ]
}

pub(super) fn node() -> Vec<Kind> {
    vec![
        Kind::new("node.k8s.io", "node.v1", "RuntimeClass", "runtimeclasses", Cluster)
            .columns(runtime_class::columns())
            .rules(runtime_class::RUNTIME_CLASS),
    ]
}

pub(super) fn devices() -> Vec<Kind> {
    let kind = |name, plural, scope| Kind::new("resource.k8s.io", "resource.v1", name, plural, scope);
    vec![
        kind("DeviceClass", "deviceclasses", Cluster).rules(devices::CLASS),
        kind("ResourceClaim", "resourceclaims", Namespaced)
            .status()
            .columns(devices::claim_columns())
            .rules(devices::CLAIM),
        kind("ResourceClaimTemplate", "resourceclaimtemplates", Namespaced).rules(devices::TEMPLATE),
        kind("ResourceSlice", "resourceslices", Cluster)
            .fields(&["spec.nodeName", "spec.driver"])
            .columns(devices::slice_columns())
            .rules(devices::SLICE),
    ]
}

pub(super) fn storage() -> Vec<Kind> {
    let kind = |name, plural, scope| Kind::new("storage.k8s.io", "storage.v1", name, plural, scope);
    vec![
        kind("CSIDriver", "csidrivers", Cluster).columns(csi::driver_columns()).rules(csi::DRIVER),
        kind("CSINode", "csinodes", Cluster).columns(csi::node_columns()).rules(csi::NODE),
        kind("CSIStorageCapacity", "csistoragecapacities", Namespaced)
            .columns(csi::capacity_columns())
            .rules(csi::CAPACITY),
        kind("StorageClass", "storageclasses", Cluster)
            .short("sc")
            .columns(storage::class_columns())
            .rules(storage::CLASS),
        kind("VolumeAttachment", "volumeattachments", Cluster)
            .status()
            .columns(storage::attachment_columns())
            .rules(storage::ATTACHMENT),
        kind("VolumeAttributesClass", "volumeattributesclasses", Cluster)
            .short("vac")
            .columns(storage::attributes_class_columns())
            .rules(storage::ATTRIBUTES_CLASS),
    ]
}
