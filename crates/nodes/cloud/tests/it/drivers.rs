//! The three drivers.

use crate::support::{DRIVERS, Setup, request};
use cloud::{Driver, DriverOptions, ErrorKind, conformance};
use compute_api::{NodeProvider as _, Secret};
use serde_json::json;
use simulated_cloud::{Fault, Operation, TOKEN};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

#[tokio::test]
async fn each_driver_conforms_and_its_vms_have_a_firewall() {
    for driver in DRIVERS {
        let setup = Setup::new(driver).await;
        conformance::run(&*setup.cloud).await;
        for vm in setup.simulator.history() {
            assert_eq!(vm.user_data, conformance::USER_DATA);
            assert!(vm.is_firewalled || driver == Driver::Command, "{driver:?}");
        }
    }
}

#[tokio::test]
async fn prices_include_the_address_and_the_billing_period() {
    let expected = [(1_250_000, "EUR", 3600, 3600), (1_000_000, "USD", 60, 1), (1_000_000, "USD", 0, 1)];
    for (driver, expected) in DRIVERS.into_iter().zip(expected) {
        let offerings = Setup::new(driver).await.cloud.offerings().await.unwrap();
        assert_eq!(
            Vec::from_iter(offerings.iter().map(|offering| &offering.name)),
            ["large", "small", "medium", "huge"]
        );
        let price = &offerings[1].price;
        assert_eq!((price.micros_per_hour, &*price.currency, price.minimum_seconds, price.increment_seconds), expected);
    }
}

#[tokio::test]
async fn a_failed_list_is_an_error_with_its_cause() {
    for driver in DRIVERS {
        let setup = Setup::new(driver).await;
        for (fault, kind) in [(Fault::RateLimit, ErrorKind::RateLimited), (Fault::LostReply, ErrorKind::Unknown)] {
            setup.simulator.inject(Operation::List, fault);
            assert_eq!(setup.cloud.list().await.unwrap_err().kind, kind, "{driver:?}");
        }
        let stranger = setup.driver_options.open(Some(Secret::new("another-token"))).unwrap();
        assert_eq!(stranger.list().await.unwrap_err().kind, ErrorKind::Unauthorized, "{driver:?}");
    }
}

#[tokio::test]
async fn no_vm_is_created_behind_a_firewall_with_an_inbound_rule() {
    for driver in [Driver::Hetzner, Driver::DigitalOcean] {
        let setup = Setup::new(driver).await;
        let running = setup.start().await;
        running.nodes.provision(&request("first"), &Default::default()).await.unwrap();
        setup.simulator.open_firewalls();
        running.nodes.provision(&request("second"), &Default::default()).await.unwrap_err();
        let refusal = running.nodes.health().await.unwrap().refusal.unwrap();
        assert!(refusal.to_string().contains("has inbound rules"), "{refusal}");
        assert_eq!(setup.simulator.history().len(), 1);
    }
}

#[tokio::test]
async fn the_output_of_a_program_is_checked_and_shows_no_token() {
    let directory = test_support::tempdir();
    let cases = [
        ("true", "printed invalid JSON"),
        ("echo '{}'", "missing field `vms`"),
        ("cat >&2; exit 3", r#"exit status: 3): {"#),
        ("yes", "exceeds 4 MiB"),
        (r#"echo '{"error": {"kind": "quota", "message": "too many"}}'; exit 1"#, "reached its quota"),
    ];
    for (index, (script, expected)) in cases.into_iter().enumerate() {
        let program = directory.path().join(index.to_string());
        std::fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        let mut options = DriverOptions::new(Driver::Command);
        options.program = Some(program);
        let error = options.open(Some(Secret::new(TOKEN))).unwrap().list().await.unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains(TOKEN), "{script}: {error}");
    }
}

#[test]
fn a_token_goes_only_to_an_encrypted_or_local_endpoint() {
    for (endpoint, is_valid) in
        [("https://api.invalid", true), ("http://127.0.0.1:1", true), ("http://api.invalid", false)]
    {
        let mut options = DriverOptions::new(Driver::Hetzner);
        options.endpoint = Some(endpoint.parse().unwrap());
        assert_eq!(options.validate().is_ok(), is_valid, "{endpoint}");
    }
    assert_eq!(cloud::parse_token("\u{feff} token\r\n".as_bytes()), Ok(Secret::new("token")));
    assert!([&b""[..], b"two words", b"first\nsecond", b"\xff"].iter().all(|text| cloud::parse_token(text).is_err()));
}

#[tokio::test]
async fn vms_share_one_ssh_key_and_a_token_without_its_scope_still_creates_them() {
    for driver in [Driver::Hetzner, Driver::DigitalOcean] {
        let setup = Setup::new(driver).await;
        let running = setup.start().await;
        for (name, has_scope) in [("a", false), ("b", true), ("c", true)] {
            setup.simulator.set_ssh_key_scope(has_scope);
            running.nodes.provision(&request(name), &Default::default()).await.unwrap();
            assert_eq!(setup.simulator.history().pop().unwrap().has_ssh_key, has_scope, "{driver:?} {name}");
            let error = running.nodes.health().await.unwrap().ssh_key_error;
            assert_eq!(error.map(|error| error.kind), (!has_scope).then_some(ErrorKind::Unauthorized), "{driver:?}");
        }
        assert_eq!(setup.simulator.ssh_keys(), ["socialweb-computer-nodes"], "{driver:?}");
    }
}

#[tokio::test]
async fn an_image_without_a_root_password_needs_the_ssh_key() {
    let mut setup = Setup::new(Driver::DigitalOcean).await;
    setup.driver_options.image = Some("debian-13-keys-only".to_owned());
    setup.cloud = setup.driver_options.open(Some(Secret::new(TOKEN))).unwrap();
    let running = setup.start().await;
    setup.simulator.set_ssh_key_scope(false);
    running.nodes.provision(&request("first"), &Default::default()).await.unwrap_err();
    let refusal = running.nodes.health().await.unwrap().refusal.unwrap();
    assert!(refusal.to_string().contains("needs an SSH key"), "{refusal}");
    setup.simulator.set_ssh_key_scope(true);
    running.nodes.provision(&request("second"), &Default::default()).await.unwrap();
}

#[test]
fn the_example_for_ec2_buys_no_cpu_credits() {
    if Command::new("jq").arg("--version").output().is_err() {
        test_support::skip!("needs jq");
    }
    // This `aws` records its arguments, and has one response for all calls.
    let directory = test_support::tempdir();
    let calls = directory.path().join("calls");
    let response = r#"{"SecurityGroups": [{"GroupId": "sg-1"}], "Instances": [{"InstanceId": "i-1"}]}"#;
    let aws = directory.path().join("aws");
    std::fs::write(&aws, format!("#!/bin/sh\necho \"$*\" > '{}'\necho '{response}'\n", calls.display())).unwrap();
    std::fs::set_permissions(&aws, std::fs::Permissions::from_mode(0o755)).unwrap();
    for (machine_type, has_credits) in [("t3.small", true), ("t4g.small", true), ("m7i.large", false)] {
        let input = directory.path().join("input");
        let request = json!({"version": 1, "region": "test-1", "image": "ami-1", "type": machine_type});
        std::fs::write(&input, request.to_string()).unwrap();
        let mut program = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../examples/cloud/ec2.sh"));
        program.env("PATH", format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap()));
        let output = program.arg("create").stdin(std::fs::File::open(&input).unwrap()).output().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("i-1"), "{output:?}");
        let last_call = std::fs::read_to_string(&calls).unwrap();
        assert_eq!(last_call.contains("--credit-specification CpuCredits=standard"), has_credits, "{last_call}");
    }
}
