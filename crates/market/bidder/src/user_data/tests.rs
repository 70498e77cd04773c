use super::*;
use market_protocol::{RecordUri, rkey};
use serde_json::Value;

fn request(user_data: &str) -> Vm {
    Vm { role: "web".into(), user_data: user_data.into(), ..Vm::default() }
}

fn with_files(files: &[(&str, &str)]) -> String {
    let mut config = CloudConfig::default();
    files.iter().for_each(|(path, content)| config.add_file(path, 0o644, content));
    config.render()
}

fn agent_file(name: &str, content: &str) -> String {
    with_files(&[(&format!("/etc/socialweb-guest-agent/{name}"), content)])
}

fn render(user_data: &str) -> CloudConfig {
    let (did, now) = ("did:web:host.test".parse().unwrap(), jiff::Timestamp::UNIX_EPOCH);
    let identity = Record::new(&did, rkey::singleton(), &WorkloadIdentity::new(&did, "iroh://host"), now).unwrap();
    let vm = Record::new(&did, rkey::singleton(), &request(user_data), now).unwrap();
    let accept = StrongRef { uri: RecordUri::new::<Accept>(&did, rkey::singleton()), cid: vm.cid.clone() };
    let config = BidderConfig { base: "http://10.0.2.2:1234".into(), ..BidderConfig::default() };
    let bind_secret = &Secret::new("secret");
    let (rfp, bid) = (&vm.reference(), &identity.reference());
    let additions = Additions { config, bind_secret, rfp, bid, accept: &accept, identity: &identity, vm };
    CloudConfig::parse(&UserData::parse(&request(user_data)).unwrap().render(&additions).unwrap()).unwrap()
}

#[test]
fn the_bidders_files_and_commands_come_with_the_requesters() {
    let user_data = "#cloud-config\npackages: [jq, git]\nruncmd: [echo requester]\nwrite_files:\n\
                     - {path: /etc/motd, content: hello}\n\
                     - {path: /etc/socialweb-guest-agent/bidder.json, content: stale}\n";
    let config = render(user_data);
    let read = |path: &str| serde_json::from_str::<Value>(config.file(path).unwrap()).unwrap();
    assert_eq!(config.file("/etc/motd"), Some("hello"));
    assert_eq!(config.file("/root/secrets/digitalocean.com/serviceaccount/base_url"), Some("http://10.0.2.2:1234"));
    assert_eq!(read(BIDDER_CONFIG_PATH)["tokenPath"], "/root/secrets/openbao/token");

    let contract = read(read(BIDDER_CONFIG_PATH)["acceptPath"].as_str().unwrap());
    assert_eq!(contract["accept"]["uri"], "at://did:web:host.test/com.publicdomainrelay.temp.market.accept/self");
    assert_eq!(contract["vm"]["value"]["user_data"], user_data);
    assert_eq!(contract["bid_config"]["value"]["actx"], "host.test");
    assert_eq!(contract["guest_onnetwork_url"], "http://10.0.2.2:1234/v1/events");

    let text = config.render();
    let (_, commands) = text.split_once("\nruncmd:").unwrap();
    let positions = [SETUP_SCRIPT_PATH, AGENT_UNIT, "echo requester"].map(|text| commands.find(text).unwrap());
    assert!(positions.is_sorted(), "{commands}");
}

#[test]
fn only_a_tunnel_unit_gets_opentunnel_and_its_reporter() {
    let unit = ("/etc/systemd/system/guest-tunnel-web.service", "");
    let reporter = "/usr/local/bin/send-onnetwork.sh";
    let config = render(&with_files(&[unit]));
    assert!(config.file(reporter).unwrap().contains("report-url"));
    assert!(config.render().contains("/usr/local/bin/opentunnel"));
    assert_eq!(render(&with_files(&[unit, (reporter, "own")])).file(reporter), Some("own"));
    assert!(!render(&with_files(&[("/etc/motd", "")])).render().contains("opentunnel"));
}

#[test]
fn preinstalled_packages_are_not_installed_again() {
    let packages = |list: &str| {
        let text = render(&format!("#cloud-config\npackages: {list}\n")).render();
        let lines = text.lines().skip_while(|line| *line != "packages:").skip(1);
        lines.take_while(|line| line.starts_with([' ', '-'])).collect::<String>()
    };
    assert_eq!(packages("[jq, curl, openssh-server]"), "");
    let mixed = packages("[jq, git, [curl, 8.0]]");
    assert!(mixed.contains("git") && mixed.contains("curl") && !mixed.contains("jq"), "{mixed}");
}

#[test]
fn unservable_requests_name_their_cause() {
    let with_file = |path: &str| format!("#cloud-config\nwrite_files: [{{path: {path}}}]\n");
    let anchor = format!("#cloud-config\na: &a {}\nb: [{}]\n", "x".repeat(100_000), ["*a"; 8].join(", "));
    for (user_data, expected) in [
        (String::new(), "#cloud-config"),
        ("#!/bin/sh\ntrue\n".into(), "#cloud-config"),
        ("#cloud-config\nruncmd: true\n".into(), "runcmd must be a list"),
        (with_file("/etc/socialweb-guest-agent/agent.json"), "agent.json is not valid"),
        (agent_file("agent.json", r#"{"unit": "--now.service"}"#), "unit must be NAME.service"),
        (with_file("/etc/systemd/system/wootty-shell.service"), "needs wootty"),
        (agent_file("association.json", r#"{"refFile": "/etc/socialweb-computer/../a"}"#), "refFile must be"),
        (with_file("/etc/socialweb-guest-agent/future.json"), "future.json, which this bidder's guest agent"),
        (agent_file("secrets.json", "fallback"), "secrets.json is not valid"),
        (agent_file("secrets.json", r#"{"fallback": "plain"}"#), "fallback \"plain\""),
        (agent_file("secrets.json", "{}"), "names no source"),
        (agent_file("tunnels.json", r#"{"tunnels": [{"tag": "tools", "port": 0, "mcp": true}]}"#), "MCP"),
        (agent_file("tunnels.json", r#"{"tunnels": [{"tag": "Web", "port": 80}]}"#), "DNS label"),
        (agent_file("tunnels.json", r#"{"tunnels": [{"tag": "web", "port": 0}]}"#), "must be 1 to 65535"),
        (anchor, "with this bidder's additions"),
    ] {
        let error = UserData::parse(&request(&user_data)).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    UserData::parse(&request(&with_file("/etc/socialweb-computer/guest-tools/socialweb-computer"))).unwrap();
}

#[test]
fn user_data_whose_tokens_are_verified_over_http_needs_a_reachable_issuer() {
    let (script, node) = (("/usr/local/bin/setup-secrets.sh", ""), (PEER_NODE_CONFIG_PATH, "{}"));
    let sealed = ("/etc/socialweb-guest-agent/secrets.json", r#"{"fallback": "sealed", "getSecrets": true}"#);
    let own = ("/etc/socialweb-guest-agent/secrets.json", r#"{"contract": "vm-1", "ticket": "endpoint"}"#);
    let tunnel = ("/etc/socialweb-guest-agent/tunnels.json", r#"{"tunnels": [{"tag": "ssh", "port": 22}]}"#);
    let behind_relay = |status| PublicIssuer::BehindRelay(tokio::sync::watch::channel(status).1);
    for (files, needs_issuer) in [
        (&[script][..], true),
        (&[node, script, sealed], true),
        (&[script, sealed], false),
        (&[own], false),
        (&[tunnel], false),
    ] {
        let user_data = UserData::parse(&request(&with_files(files))).unwrap();
        user_data.check_issuer(&PublicIssuer::Direct).unwrap();
        user_data.check_issuer(&behind_relay(ingress_relay::Status::Registered)).unwrap();
        for (issuer, expected) in
            [(PublicIssuer::None, "no public URL"), (behind_relay(ingress_relay::Status::Connecting), "not connected")]
        {
            let is_explained = user_data.check_issuer(&issuer).err().map(|error| error.contains(expected));
            assert_eq!(is_explained, needs_issuer.then_some(true), "{files:?}");
        }
    }
}

#[test]
fn another_implementations_node_gets_this_hosts_resolver_and_the_secrets_unit() {
    let resolver = ("/etc/resolv.conf", "nameserver 172.30.0.1\n");
    let sealed = ("/etc/socialweb-guest-agent/secrets.json", r#"{"fallback": "sealed", "getSecrets": false}"#);
    let node = render(&with_files(&[(PEER_NODE_CONFIG_PATH, "{}"), resolver, sealed]));
    assert_eq!(node.file(resolver.0), Some("nameserver 10.0.2.3\n"));
    assert!(node.file(&format!("/etc/systemd/system/{SECRETS_UNIT}")).unwrap().contains("wait-secrets"));
    assert!(node.render().split_once("\nruncmd:").unwrap().1.contains(SECRETS_UNIT));

    let other = render(&with_files(&[resolver]));
    assert_eq!(other.file(resolver.0), Some(resolver.1));
    assert!(!other.has_file(&format!("/etc/systemd/system/{SECRETS_UNIT}")));
}

#[test]
fn hostnames_are_dns_labels() {
    assert_eq!(hostname("Web_1.example"), "web-1-example");
    assert_eq!(hostname("._-"), "guest");
    assert_eq!(hostname(&format!("{}.b", "a".repeat(62))), "a".repeat(62));
}
