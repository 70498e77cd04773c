//! Tests of eviction for disk usage.

use super::{Disk, Usage, largest_consumer, limit_violation};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

const MIB: u64 = 1 << 20;

fn pod(size_limit: Option<&str>, resources: Value) -> Pod {
    test_support::from_value(json!({
        "metadata": {"name": "p", "namespace": "d", "uid": "u"},
        "spec": {
            "volumes": [{"name": "cache", "emptyDir": {"sizeLimit": size_limit}}, {"name": "token", "projected": {}}],
            "containers": [{"name": "c", "image": "i", "resources": resources}, {"name": "other", "image": "i"}],
        },
    }))
    .unwrap()
}

fn usage(volume_mib: u64, container_mib: u64) -> Usage {
    Usage {
        volumes: [("cache".to_owned(), volume_mib * MIB)].into(),
        containers: [("c".to_owned(), container_mib * MIB), ("other".to_owned(), 0)].into(),
    }
}

#[test]
fn exceeding_a_storage_limit_causes_eviction() {
    let limited = json!({"limits": {"ephemeral-storage": "8Mi"}});
    for (size_limit, resources, used, expected) in [
        (None, json!({}), usage(1000, 1000), None),
        (Some("2Mi"), json!({}), usage(2, 1000), None),
        (Some("2Mi"), json!({}), usage(3, 0), Some("Usage of EmptyDir volume \"cache\" exceeds the limit \"2Mi\". ")),
        (Some("0"), json!({}), usage(3, 0), None),
        (None, limited.clone(), usage(2, 6), None),
        (None, limited.clone(), usage(0, 9), Some("Container c exceeded its local ephemeral storage limit \"8Mi\". ")),
        (
            None,
            limited,
            usage(3, 6),
            Some("Pod ephemeral local storage usage exceeds the total limit of containers 8Mi. "),
        ),
    ] {
        assert_eq!(limit_violation(&pod(size_limit, resources), &used).as_deref(), expected);
    }
}

#[test]
fn disk_pressure_evicts_the_pod_furthest_over_its_request() {
    let within_request = pod(None, json!({"requests": {"ephemeral-storage": "60Mi"}}));
    let over_request = pod(None, json!({}));
    let disk = Disk { total_bytes: 100 * MIB, free_bytes: 5 * MIB };
    assert!(disk.is_low() && !Disk { free_bytes: 10 * MIB, ..disk }.is_low());
    let used = [(&within_request, usage(30, 30)), (&over_request, usage(0, 20))];
    let (evicted, message) = largest_consumer(&used, disk).unwrap();
    assert!(std::ptr::eq(evicted, &over_request));
    assert_eq!(
        message,
        "The node was low on resource: ephemeral-storage. Threshold quantity: 10Mi, available: 5Mi. Container c was using \
         20Mi, request is 0, has larger consumption of ephemeral-storage. "
    );
    // Evicting a Pod that uses little space would not help.
    assert_eq!(largest_consumer(&[(&within_request, usage(30, 30)), (&over_request, usage(2, 2))], disk), None);
}
