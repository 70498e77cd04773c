//! Tests of the storage kinds, ServiceCIDR, IPAddress and RuntimeClass.
//!
//! `assert_valid` and `errors_for` default and validate an object, and return the result or the error messages. Their
//! last argument is the stored object for an update, or `None` for a create.

use super::*;

fn with_name(object: Value) -> Value {
    let mut object = object;
    object["metadata"] = json!({"name": "x"});
    object
}

#[test]
fn storage_defaults_and_immutable_fields() {
    let class = assert_valid("StorageClass", with_name(json!({"provisioner": "example.com/Disks"})), None);
    assert_eq!((&class["reclaimPolicy"], &class["volumeBindingMode"]), (&json!("Delete"), &json!("Immediate")));
    let mut updated = class.clone();
    updated["provisioner"] = "example.com/tapes".into();
    updated["volumeBindingMode"] = "WaitForFirstConsumer".into();
    assert_eq!(
        errors_for("StorageClass", updated, Some(&class)),
        [
            "provisioner: Forbidden: updates to provisioner are forbidden.",
            "volumeBindingMode: Invalid value: \"WaitForFirstConsumer\": field is immutable",
        ]
    );
    let driver = assert_valid("CSIDriver", with_name(json!({"spec": {}})), None);
    let expected = json!({
        "attachRequired": true, "podInfoOnMount": false, "storageCapacity": false, "requiresRepublish": false,
        "seLinuxMount": false, "fsGroupPolicy": "ReadWriteOnceWithFSType", "volumeLifecycleModes": ["Persistent"],
    });
    assert_eq!(driver["spec"], expected);
    let attachment = with_name(json!({"spec": {
        "attacher": "example.com", "nodeName": "n", "source": {"persistentVolumeName": "v"},
    }}));
    let stored = assert_valid("VolumeAttachment", attachment, None);
    assert_eq!(stored["status"], json!({"attached": false}));
    assert!(
        errors_for("VolumeAttachment", with_spec(stored.clone(), "nodeName", json!("m")), Some(&stored))[0]
            .ends_with("immutable")
    );
}

#[test]
fn validation_errors_match_upstream() {
    for (kind, object, expected) in [
        ("StorageClass", json!({}), "provisioner: Required value"),
        (
            "StorageClass",
            json!({"provisioner": "p", "reclaimPolicy": "Recycle"}),
            "reclaimPolicy: Unsupported value: \"Recycle\": supported values: \"Delete\", \"Retain\"",
        ),
        (
            "VolumeAttributesClass",
            json!({"driverName": "d"}),
            "parameters: Required value: must contain at least one key/value pair",
        ),
        (
            "CSIDriver",
            json!({"spec": {"tokenRequests": [{"audience": ""}, {"audience": ""}]}}),
            "spec.tokenRequests[1].audience: Duplicate value: \"\"",
        ),
        ("CSINode", json!({"spec": {"drivers": [{"name": "d"}]}}), "spec.drivers[0].nodeID: Required value"),
        (
            "VolumeAttachment",
            json!({"spec": {"attacher": "a", "nodeName": "n", "source": {}}}),
            "spec.source: Required value: must specify exactly one of inlineVolumeSpec and persistentVolumeName",
        ),
        ("ServiceCIDR", json!({"spec": {}}), "spec.cidrs: Required value: at least one CIDR required"),
        (
            "ServiceCIDR",
            json!({"spec": {"cidrs": ["10.0.0.1/24"]}}),
            "spec.cidrs[0]: Invalid value: \"10.0.0.1/24\": wrong CIDR format, IP doesn't match network IP address",
        ),
        (
            "ServiceCIDR",
            json!({"spec": {"cidrs": ["10.0.0.0/24", "10.1.0.0/24"]}}),
            "spec.cidrs: Invalid value: {\"cidrs\":[\"10.0.0.0/24\",\"10.1.0.0/24\"]}: may specify no more than one IP for \
             each IP family, i.e 192.168.0.0/24 and 2001:db8::/64",
        ),
        ("IPAddress", json!({"spec": {}}), "spec.parentRef: Required value"),
        ("RuntimeClass", json!({"handler": "Fast"}), "handler: Invalid value: \"Fast\""),
    ] {
        let errors = errors_for(kind, with_name(object), None);
        assert!(errors[0].starts_with(expected), "{kind}: {errors:?}");
    }
    for range in ["0.0.0.0/0", "10.0.0.0/24", "::/0", "2001:db8::/64"] {
        assert_valid("ServiceCIDR", with_name(json!({"spec": {"cidrs": [range]}})), None);
    }
    let address = GroupResource { group: "networking.k8s.io".into(), resource: "ipaddresses".into() };
    assert!(name_rule(&address)("10.96.0.1").is_empty());
    assert!(!name_rule(&address)("2001:DB8::1").is_empty());
}

#[test]
fn storage_and_address_columns() {
    let class = json!({"metadata": {"annotations": {"storageclass.kubernetes.io/is-default-class": "true"}}});
    assert_eq!(
        cells(&table_row("StorageClass", class), &["Name", "ReclaimPolicy", "AllowVolumeExpansion"]),
        ["x (default)", "Delete", "false"]
    );
    let driver = json!({"metadata": {}, "spec": {"tokenRequests": [{"audience": "a"}, {"audience": "b"}]}});
    let headings = ["AttachRequired", "TokenRequests", "Modes"];
    assert_eq!(cells(&table_row("CSIDriver", driver), &headings), ["true", "a,b", "<none>"]);
    let parent = json!({"resource": "services", "namespace": "default", "name": "kubernetes"});
    let address = json!({"metadata": {}, "spec": {"parentRef": parent}});
    assert_eq!(cells(&table_row("IPAddress", address), &["ParentRef"]), ["services/default/kubernetes"]);
}
