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
    let image = Seed::build(&request, &HostOptions::new("s", "c", "a")).unwrap().image;
    assert_eq!(image.len(), IMAGE_BYTES);
    assert!(image.windows(15).any(|window| window == USER_DATA_HEADER.as_bytes()));
    assert!(!image.windows(10).any(|window| window == b"abc-secret"));
    let error = super::boot_config(&self::request("{", ""), &HostOptions::new("s", "c", "a")).unwrap_err();
    assert!(error.to_string().contains("boot configuration"));
}

#[test]
fn rented_vm_has_its_own_network_and_reaches_only_the_operators_endpoints() {
    // This VM is rented to a third party, who supplies `link`. The addresses in it must get no firewall exception.
    // `controlPlane` and `relays` come from the host's operator, and do get one.
    let guest = serde_json::json!({
        "link": {
            "version": 1, "ticket": "t", "contract": "c", "audience": "api://10.9.9.9:1",
            "agentUrl": "http://10.0.2.2:22/agent", "agentSha256": "",
        },
        "controlPlane": "http://10.0.2.2:4000", "role": "vm", "acceptUri": "", "acceptCid": "",
        "relays": ["http://127.0.0.1:3340/", "https://192.168.1.5", "not a URL"],
    });
    let mut options = HostOptions::new("s", "c", "a");
    options.insecure_registries = vec!["localhost:5000".to_owned()];
    let seed = Seed::build(&request(&guest.to_string(), ""), &options).unwrap();
    let endpoints: Vec<_> = seed.required_endpoints.iter().map(ToString::to_string).collect();
    assert_eq!(endpoints, ["10.0.2.2:4000", "10.0.2.2:3340", "192.168.1.5:443"]);
    assert_eq!(seed.network_name, "rented/one");
    assert!(String::from_utf8_lossy(&seed.image).contains("#socialweb-guest\n{\"link\""));
}
