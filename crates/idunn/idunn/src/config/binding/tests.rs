//! Tests of binding validation and of conflicts between bindings.
//!
//! A binding is the operator's TOML configuration of one service or site. Each table row replaces `from` with `to` in a
//! valid example and names the expected error; an empty string means no error. Authority files are those that Idunn
//! trusts, such as keys and brakes (pause switches). A steward is a non-root user with a brake of their own.

use super::{Binding, check_together};
use crate::config::document::Document;

const GREETER: &str = include_str!("../../../examples/greeter/binding.toml");
const LEDGER: &str = include_str!("../../../examples/ledger/binding.toml");
const WEBSITE: &str = include_str!("../../../examples/website/binding.toml");

fn parse(text: &str) -> Document<Binding> {
    Document::read("binding.toml", text.as_bytes()).unwrap()
}

#[test]
fn rejects_invalid_bindings() {
    let steward_brake = "/var/lib/gamecult/idunn-steward/ledger/deployment-brake.cc";
    for (base, from, to, expected) in [
        (LEDGER, "selection = \"signed-release\"\n", "", "release_authority_store: is not used"),
        (LEDGER, "\"signed-release\"", "\"pinned-object\"", "pinned_revision: is missing"),
        (LEDGER, "18093", "18090", "private_port_end: must be greater"),
        (LEDGER, ":8081", ":18091", "stable_endpoint: must have a port outside"),
        (
            LEDGER,
            "driver = \"l4\"",
            "driver = \"l4\"\nconfig_path = \"/etc/nginx/ledger.conf\"",
            "route.config_path: requires an nginx driver",
        ),
        (GREETER, "http://127", "udp://127", "route.stable_endpoint: UDP requires the driver `l4`"),
        (LEDGER, "http://127.0.0.1", "udp://0.0.0.0", "route.stable_endpoint: must be a specific address"),
        (LEDGER, "LEDGER_MOTD", "LEDGER_TOKEN", "workload.environment.LEDGER_TOKEN: looks like a secret"),
        (LEDGER, "LEDGER_MOTD", "GAMECULT_IDUNN_X", "is reserved for Idunn"),
        (
            LEDGER,
            steward_brake,
            "/srv/ledger/state/brake.cc",
            "brakes.steward.store: is writable by the service or a runner",
        ),
        (
            LEDGER,
            steward_brake,
            "/var/lib/gamecult/idunn-authority/brake.cc",
            "brakes.steward.store: must be in a directory of its own",
        ),
        (
            LEDGER,
            "[workload]",
            "[workload]\nprevious_state_root = \"/srv/ledger/state/old\"",
            "workload.previous_state_root: must be outside `state_root`",
        ),
        (
            LEDGER,
            steward_brake,
            "/var/lib/gamecult/brake.cc",
            "brakes.steward.store: must be in a directory of its own",
        ),
        (LEDGER, "\"bookkeeper\"", "\"root\"", "brakes.steward.user: expected a login name other than root"),
        (GREETER, "\"cargo\"]", "\"cargo\"]\nimage = \"x@sha256:0\"", "runners.build.image: expected an image"),
        (GREETER, "\"cargo\"]", "\"cargo\"]\ndriver = \"docker\"", "runners.build.image: is missing"),
        (GREETER, "\"cargo\"]", "\"cargo\"]\nuser = \"0:0\"", "runners.build.user: expected"),
        (
            GREETER,
            "\"cargo\"]",
            "\"cargo\"]\nsecret_files = { A = \"/a\" }",
            "runners.build.secret_files: requires the affordance",
        ),
        (
            GREETER,
            "\"cargo\"]",
            "\"cargo\"]\nnetwork_profile = \"bridge\"",
            "runners.build.network_profile: must be `host`",
        ),
        (GREETER, "overlap = true", "strategy = \"stop-then-start\"", "rollout.strategy: would leave clients"),
        (GREETER, "18083", "18180", "private_port_end: must be less than 100 ports"),
        (WEBSITE, "driver = \"static-release\"", "driver = \"process\"", "workload.carry: requires the driver"),
        (
            WEBSITE,
            "driver = \"static-release\"",
            "driver = \"static-release\"\ndevices = [\"/dev/kvm\"]",
            "workload.devices: applies only to services",
        ),
    ] {
        assert!(base.contains(from), "{from}");
        let error = Document::<Binding>::read("binding.toml", base.replacen(from, to, 1).as_bytes()).unwrap_err();
        assert!(error.to_string().contains(expected), "{expected}: {error}");
    }
}

#[test]
fn default_paths_use_the_target_name() {
    let ledger = parse(LEDGER);
    assert_eq!(ledger.release_root().as_str(), "/srv/ledger/releases");
    assert_eq!(ledger.write_lease_record().as_str(), "/srv/ledger/runtime/write-lease.cc");
    assert_eq!(ledger.route_config(), None);
    assert_eq!(parse(GREETER).route_config().unwrap().as_str(), "/etc/nginx/idunn-routes/http/greeter.conf");
}

#[test]
fn rejects_conflicts_between_bindings() {
    let (greeter, ledger, website) = (parse(GREETER), parse(LEDGER), parse(WEBSITE));
    check_together(&[&greeter, &ledger, &website]).unwrap();
    for (from, to, expected) in [
        ("target = \"greeter\"", "target = \"ledger\"", "target: there are two bindings"),
        (":8080", ":8081", "route.stable_endpoint: equals that of the target `ledger`"),
        ("18083", "18090", "route.private_port_start: the private ports overlap"),
        ("18083", "18089", ""),
        ("[route]", "[route]\nroute_id = \"ledger\"", "route.route_id: equals"),
        ("[workload]", "[workload]\nstate_root = \"/srv/ledger/state/inner\"", "workload.state_root: overlaps"),
        (
            "[workload]",
            "[workload]\nread_write_paths = [\"/srv/ledger/runtime\"]",
            "workload: allows writing an authority file",
        ),
        (
            "[rollout]",
            "[brakes]\ndeployment_store = \"/srv/ledger/state/x.cc\"\n[rollout]",
            "is in a writable directory",
        ),
    ] {
        let other = parse(&GREETER.replacen(from, to, 1));
        let error = check_together(&[&ledger, &other]).err().map(|error| error.to_string()).unwrap_or_default();
        assert!(error.contains(expected) && error.is_empty() == expected.is_empty(), "{expected}: {error}");
    }
}

#[test]
fn the_environment_file_is_added_to_a_binding_with_tables() {
    let text = format!("{LEDGER}\n[deadlines]\nready = 9\n");
    let binding = crate::config::document::Document::<super::Binding>::read("ledger", text.as_bytes()).unwrap();
    let edited = binding.with_environment_file(&"/etc/ledger.env".parse().unwrap()).unwrap();
    let mut expected = (*binding).clone();
    expected.workload.environment_file = "/etc/ledger.env".parse().ok();
    assert_eq!(*edited, expected);
    assert_eq!(edited.text().lines().count(), text.lines().count() + 1);
}
