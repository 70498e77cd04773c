//! The firewall's part of a route, with real rules in a network of the test's own.

use idunn::document::text::{Endpoint, FirewallSet};
use idunn::route::firewall::Firewall;
use idunn::route::{Changed, Error};
use std::net::{SocketAddrV4, TcpListener, TcpStream};
use std::process::{Command, Stdio};

/// Set for this very test when it runs in that network.
const INSIDE: &str = "IDUNN_TEST_INSIDE_NETWORK";
const TEST: &str = "firewall::clients_are_let_in_while_a_route_leads_somewhere";

/// Refuses new connections but to what is in the set.
const RULES: &str = "table inet filter {
    set idunn { type ipv4_addr . inet_proto . inet_service; flags interval; elements = { 192.0.2.1 . tcp . 1 }; }
    chain input {
        type filter hook input priority 0;
        ip daddr . ip protocol . th dport @idunn accept
        tcp flags & (syn | ack) == syn reject with tcp reset
    }
}";

#[test]
fn clients_are_let_in_while_a_route_leads_somewhere() {
    if std::env::var_os(INSIDE).is_some() {
        return inside();
    }
    let there =
        Command::new("nft").arg("--version").stdout(Stdio::null()).status().is_ok_and(|status| status.success());
    if !there || !rustix::process::geteuid().is_root() {
        println!("not root, or without nftables: this shows nothing");
        return;
    }
    let this = std::env::current_exe().unwrap();
    let output = Command::new("unshare")
        .args(["--net", "sh", "-c", "ip link set lo up && exec \"$0\" \"$@\""])
        .arg(this)
        .args(["--exact", TEST, "--nocapture"])
        .env(INSIDE, "1")
        .output()
        .unwrap();
    let said = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(output.status.success() && said.contains("1 passed"), "{said}");
}

fn inside() {
    let (set, route): (FirewallSet, _) = ("inet filter idunn".parse().unwrap(), "lantern".parse().unwrap());
    let endpoint = |port| format!("tcp://127.0.0.1:{port}").parse::<Endpoint>().unwrap();
    let firewall = Firewall::default();
    let refused = firewall.admit(&set, &route, Some(&endpoint(1))).unwrap_err();
    assert!(matches!(&refused, Error::Refused(text) if text.contains("`set idunn { type")), "{refused:?}");
    // An operator may have removed a set that an older binding names.
    assert_eq!(firewall.admit(&set, &route, None).unwrap(), Changed::No);
    assert!(!firewall.admits(&set, &route, &endpoint(1)).unwrap());
    assert!(Command::new("nft").arg(RULES).status().unwrap().success());

    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let [first, second] = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
    let reaches = |address| TcpStream::connect(address).is_ok();
    assert!(!reaches(first));
    let everywhere: Endpoint =
        format!("tcp://{}", SocketAddrV4::new([0, 0, 0, 0].into(), second.port())).parse().unwrap();
    for (wanted, reached) in
        [(Some(endpoint(first.port())), [true, false]), (Some(everywhere), [false, true]), (None, [false, false])]
    {
        assert_eq!(firewall.admit(&set, &route, wanted.as_ref()).unwrap(), Changed::Yes);
        assert_eq!(firewall.admit(&set, &route, wanted.as_ref()).unwrap(), Changed::No);
        assert_eq!([first, second].map(reaches), reached, "{wanted:?}");
        assert_eq!(firewall.admits(&set, &route, &endpoint(first.port())).unwrap(), reached[0]);
        // Another route's elements are not touched, nor are the operator's own.
        firewall.admit(&set, &"lamp".parse().unwrap(), Some(&endpoint(2))).unwrap();
    }
    let left = Command::new("nft").args(["list", "set", "inet", "filter", "idunn"]).output().unwrap();
    let left = String::from_utf8(left.stdout).unwrap();
    assert!(left.contains("192.0.2.1 . tcp . 1") && left.contains("lamp") && !left.contains("lantern"), "{left}");
}
