//! Tests the firewall integration with real nftables rules in a private network namespace.
//!
//! A route is one service's proxy. The firewall adds its client-facing address (endpoint) to an nftables set.

use idunn::config::document::text::{Endpoint, FirewallSet};
use idunn::route::firewall::Firewall;
use idunn::route::{Changed, Error};
use std::net::{SocketAddrV4, TcpListener, TcpStream};
use std::process::{Command, Stdio};

/// Set when this test re-executes itself in the namespace.
const REEXEC_VARIABLE: &str = "IDUNN_TEST_INSIDE_NETWORK";
const TEST_NAME: &str = "firewall::firewall_is_open_only_while_a_route_is_active";

/// Rejects new connections, except to the endpoints in the set.
const RULES: &str = "table inet filter {
    set idunn { type ipv4_addr . inet_proto . inet_service; flags interval; elements = { 192.0.2.1 . tcp . 1 }; }
    chain input {
        type filter hook input priority 0;
        ip daddr . ip protocol . th dport @idunn accept
        tcp flags & (syn | ack) == syn reject with tcp reset
    }
}";

#[test]
fn firewall_is_open_only_while_a_route_is_active() {
    if std::env::var_os(REEXEC_VARIABLE).is_some() {
        return run_in_namespace();
    }
    let has_nft =
        Command::new("nft").arg("--version").stdout(Stdio::null()).status().is_ok_and(|status| status.success());
    if !has_nft || !rustix::process::geteuid().is_root() {
        test_support::skip!("needs root and nftables");
    }
    let test_binary = std::env::current_exe().unwrap();
    let output = Command::new("unshare")
        .args(["--net", "sh", "-c", "ip link set lo up && exec \"$0\" \"$@\""])
        .arg(test_binary)
        .args(["--exact", TEST_NAME, "--nocapture"])
        .env(REEXEC_VARIABLE, "1")
        .output()
        .unwrap();
    let log = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(output.status.success() && log.contains("1 passed"), "{log}");
}

fn run_in_namespace() {
    let (set, route): (FirewallSet, _) = ("inet filter idunn".parse().unwrap(), "lantern".parse().unwrap());
    let endpoint = |port| format!("tcp://127.0.0.1:{port}").parse::<Endpoint>().unwrap();
    let firewall = Firewall::default();
    let error = firewall.set_allowed(&set, &route, Some(&endpoint(1))).unwrap_err();
    assert!(matches!(&error, Error::Refused(text) if text.contains("`set idunn { type")), "{error:?}");
    // An operator may have removed a set that an older release's configuration names.
    assert_eq!(firewall.set_allowed(&set, &route, None).unwrap(), Changed::No);
    assert!(!firewall.is_allowed(&set, &route, &endpoint(1)).unwrap());
    assert!(Command::new("nft").arg(RULES).status().unwrap().success());

    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
    let is_reachable = |address| TcpStream::connect(address).is_ok();
    assert!(!is_reachable(first));
    let wildcard: Endpoint =
        format!("tcp://{}", SocketAddrV4::new([0, 0, 0, 0].into(), second.port())).parse().unwrap();
    for (allowed, expected) in
        [(Some(endpoint(first.port())), [true, false]), (Some(wildcard), [false, true]), (None, [false, false])]
    {
        assert_eq!(firewall.set_allowed(&set, &route, allowed.as_ref()).unwrap(), Changed::Yes);
        assert_eq!(firewall.set_allowed(&set, &route, allowed.as_ref()).unwrap(), Changed::No);
        assert_eq!([first, second].map(is_reachable), expected, "{allowed:?}");
        assert_eq!(firewall.is_allowed(&set, &route, &endpoint(first.port())).unwrap(), expected[0]);
        // The elements of other routes and of the operator must be preserved.
        firewall.set_allowed(&set, &"lamp".parse().unwrap(), Some(&endpoint(2))).unwrap();
    }
    let remaining = Command::new("nft").args(["list", "set", "inet", "filter", "idunn"]).output().unwrap();
    let remaining = String::from_utf8(remaining.stdout).unwrap();
    assert!(
        remaining.contains("192.0.2.1 . tcp . 1") && remaining.contains("lamp") && !remaining.contains("lantern"),
        "{remaining}"
    );
}
