//! Who has to go, by what it takes.

use super::{Disk, Usage, excess, greediest};
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

const MIB: u64 = 1 << 20;

fn pod(limit: Option<&str>, resources: Value) -> Pod {
    test_support::from_value(json!({
        "metadata": {"name": "p", "namespace": "d", "uid": "u"},
        "spec": {
            "volumes": [{"name": "cache", "emptyDir": {"sizeLimit": limit}}, {"name": "token", "projected": {}}],
            "containers": [{"name": "c", "image": "i", "resources": resources}, {"name": "other", "image": "i"}],
        },
    }))
    .unwrap()
}

fn usage(volume: u64, container: u64) -> Usage {
    Usage {
        volumes: [("cache".to_owned(), volume * MIB)].into(),
        containers: [("c".to_owned(), container * MIB), ("other".to_owned(), 0)].into(),
    }
}

#[test]
fn a_pod_keeps_to_its_limits() {
    let limited = json!({"limits": {"ephemeral-storage": "8Mi"}});
    for (limit, resources, used, expected) in [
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
        assert_eq!(excess(&pod(limit, resources), &used).as_deref(), expected);
    }
}

#[test]
fn who_has_most_beyond_its_request_goes_when_the_disk_is_low() {
    let modest = pod(None, json!({"requests": {"ephemeral-storage": "60Mi"}}));
    let greedy = pod(None, json!({}));
    let disk = Disk { size: 100 * MIB, free: 5 * MIB };
    assert!(disk.is_low() && !Disk { free: 10 * MIB, ..disk }.is_low());
    let used = [(&modest, usage(30, 30)), (&greedy, usage(0, 20))];
    let (found, why) = greediest(&used, disk).unwrap();
    assert!(std::ptr::eq(found, &greedy));
    assert_eq!(
        why,
        "The node was low on resource: ephemeral-storage. Threshold quantity: 10Mi, available: 5Mi. Container c was using \
         20Mi, request is 0, has larger consumption of ephemeral-storage. "
    );
    // The end of those who have next to nothing would not help.
    assert_eq!(greediest(&[(&modest, usage(30, 30)), (&greedy, usage(2, 2))], disk), None);
}
