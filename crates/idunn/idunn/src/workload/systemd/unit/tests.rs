//! Tests of the generated unit properties.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::workload::{Limits, Secret};
use idunn_runtime::Digest;
use std::collections::BTreeMap;

fn launch() -> Launch {
    Launch {
        instance: Digest::of("an instance"),
        target: "lantern".parse().unwrap(),
        executable: "/srv/lantern/releases/one/lanternd".into(),
        executable_digest: Digest::of("a program"),
        arguments: vec!["--price".to_owned(), "$5 %n".to_owned()],
        environment: BTreeMap::from([("LEVEL".to_owned(), "info".to_owned())]),
        credentials: BTreeMap::from([("KEY".to_owned(), Secret::new("hidden"))]),
        listen: Some(([127, 0, 0, 1], 18840).into()),
        working_directory: "/srv/lantern/releases/one".into(),
        user: None,
        group: Some("lantern-state".to_owned()),
        read_only: vec!["/srv/lantern/releases/one".into(), "/home/site".into()],
        read_write: vec!["/var/lib/lantern".into()],
        devices: Vec::new(),
        network: Network::Host,
        limits: Limits { memory_bytes: 512 << 20, cpu_percent: 150, tasks: 64 },
    }
}

fn render_properties(launch: &Launch, has_memory_controller: bool) -> BTreeMap<&'static str, String> {
    let secrets = Path::new("/run/idunn/secrets/x");
    let properties = properties(launch, "idunn-x.service", secrets, Duration::from_secs(300), has_memory_controller);
    let count = properties.len();
    let rendered: BTreeMap<_, _> = properties.into_iter().map(|(name, value)| (name, value.to_string())).collect();
    assert_eq!(rendered.len(), count, "duplicate property");
    rendered
}

#[test]
fn converts_a_launch_to_unit_properties() {
    let rendered = render_properties(&launch(), true);
    let program = "/srv/lantern/releases/one/lanternd";
    for (name, expected) in [
        ("ExecStartEx", format!(r#"[("{program}", ["{program}", "--price", "$5 %n"], ["no-env-expand"])]"#)),
        ("LoadCredential", r#"[("KEY", "/run/idunn/secrets/x/KEY")]"#.to_owned()),
        ("DynamicUser", "true".to_owned()),
        ("Group", r#""lantern-state""#.to_owned()),
        ("CapabilityBoundingSet", "uint64 0".to_owned()),
        ("NoNewPrivileges", "true".to_owned()),
        ("ProtectSystem", r#""strict""#.to_owned()),
        ("ReadOnlyPaths", r#"["/srv/lantern/releases/one"]"#.to_owned()),
        ("BindReadOnlyPaths", r#"[("/home/site", "/home/site", false, uint64 16384)]"#.to_owned()),
        ("ReadWritePaths", r#"["/var/lib/lantern"]"#.to_owned()),
        ("PrivateNetwork", "false".to_owned()),
        ("PrivateDevices", "true".to_owned()),
        ("CPUQuotaPerSecUSec", "uint64 1500000".to_owned()),
        ("MemoryMax", "uint64 536870912".to_owned()),
        ("TimeoutStopUSec", "uint64 300000000".to_owned()),
    ] {
        assert_eq!(rendered.get(name), Some(&expected), "{name}");
    }
    let environment = &rendered["Environment"];
    for variable in
        ["LEVEL=info", "KEY=/run/credentials/idunn-x.service/KEY", "GAMECULT_IDUNN_CANDIDATE_BIND=127.0.0.1:18840"]
    {
        assert!(environment.contains(variable), "{variable} is missing in {environment}");
    }
    assert!(!rendered.contains_key("User") && !rendered.contains_key("LimitDATA"));
    assert!(rendered.values().all(|value| !value.contains("hidden")), "no property should contain the secret");
}

#[test]
fn applies_user_device_and_network_settings() {
    let customized = Launch {
        user: Some("lantern".to_owned()),
        devices: vec!["/dev/dri/card0".into()],
        network: Network::None,
        ..launch()
    };
    let rendered = render_properties(&customized, false);
    for (name, expected) in [
        ("DynamicUser", "false"),
        ("User", r#""lantern""#),
        ("DevicePolicy", r#""closed""#),
        ("DeviceAllow", r#"[("/dev/dri/card0", "rw")]"#),
        ("PrivateNetwork", "true"),
        ("LimitDATA", "uint64 1073741824"),
    ] {
        assert_eq!(rendered.get(name).map(String::as_str), Some(expected), "{name}");
    }
    assert!(!rendered.contains_key("PrivateDevices"));
}
