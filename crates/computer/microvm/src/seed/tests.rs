//! Tests of the two drives that configure a node's VM. The seed image holds the boot configuration, which is not
//! secret. The join drive holds random bytes for the guest and the secret token with which the node joins its cluster.
//! A guest reaches the host's loopback interface at 10.0.2.2.
#![allow(clippy::unwrap_used)]

use super::*;
use compute_api::{MachineId, Secret};

fn request(boot_config: &str, secret: &str) -> NodeRequest {
    NodeRequest {
        id: MachineId("one".to_owned()),
        cluster: "c".to_owned(),
        node_name: "n".to_owned(),
        cpus: 1,
        memory_mib: 256,
        boot_config: boot_config.to_owned(),
        join_secret: Secret::new(secret),
    }
}

const CONFIG: &str = r#"{"server":"https://10.0.2.2:6443","cluster":"c","nodeName":"n",
    "certificateAuthority":"","podCidr":"10.244.0.0/24","clusterCidr":"10.244.0.0/16","serviceCidr":"10.96.0.0/12",
    "clusterDns":"10.96.0.10","clusterDomain":"cluster.local","insecureRegistries":["a:1"]}"#;

#[test]
fn loopback_registries_use_the_host_address() {
    let mut options = HostOptions::new("s", "c", "a");
    options.insecure_registries = vec!["a:1".to_owned(), "localhost:5000".to_owned(), "b:2".to_owned()];
    let config = boot_config(&request(CONFIG, ""), &options).unwrap();
    assert_eq!(config.insecure_registries, ["a:1", "localhost:5000", "10.0.2.2:5000", "b:2"]);
    assert_eq!(
        config.registry_mirrors.into_iter().collect::<Vec<_>>(),
        [("localhost:5000".to_owned(), "10.0.2.2:5000".to_owned())]
    );
}

#[test]
fn entropy_is_unique_and_errors_omit_the_secret() {
    let decode_new_drive =
        || node_api::join_drive::read(&build_join_drive(&request(CONFIG, r#"{"token":"abc"}"#)).unwrap()).unwrap();
    let ((first_entropy, secret), (second_entropy, _)) = (decode_new_drive().unwrap(), decode_new_drive().unwrap());
    assert_eq!(secret.token, "abc");
    assert_ne!(first_entropy, second_entropy);
    let error = build_join_drive(&request(CONFIG, r#"{"tokn":"hidden"}"#)).unwrap_err();
    assert!(!format!("{error:?}{error}").contains("hidden"));
}

#[test]
fn seed_omits_the_secret_and_invalid_config_is_reported() {
    let request = request(CONFIG, r#"{"token":"abc-secret"}"#);
    let config = boot_config(&request, &HostOptions::new("s", "c", "a")).unwrap();
    let image = build_image(&request, &config).unwrap();
    assert_eq!(image.len(), IMAGE_BYTES);
    assert!(image.windows(15).any(|window| window == USER_DATA_HEADER.as_bytes()));
    assert!(!image.windows(10).any(|window| window == b"abc-secret"));
    let error = super::boot_config(&self::request("{", ""), &HostOptions::new("s", "c", "a")).unwrap_err();
    assert!(error.to_string().contains("boot configuration"));
}
