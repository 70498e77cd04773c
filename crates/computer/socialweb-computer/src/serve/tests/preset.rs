//! Tests of `--market-preset`. They only build configurations, because a server would contact public hosts.

use super::Directory;
use bidder_server::PublicConfig;

const BIDDER: &str = "cpus = 1\nmemory = '1Gi'\ndisk = '20Gi'\naccount = 'host.test'\n";

#[test]
fn a_gateway_takes_only_the_missing_servers_from_the_preset() {
    let config = Directory::with_file("").serve(&[]).unwrap();
    let renting = config.renting;
    assert!(config.link.is_none() && renting.sources.relays.is_empty() && renting.sources.jetstreams.is_empty());
    assert!(renting.ingress_relay.is_none() && renting.stun_server.is_none());

    let directory = Directory::with_file("market-preset = 'public'\nstun-server = 'own.test:1'");
    let config = directory.serve(&["--market-jetstream=wss://own.test"]).unwrap();
    assert_eq!(config.renting.sources.relays, ["https://relay.mini-cloud-0002.chadig.com".parse().unwrap()]);
    assert_eq!(config.renting.sources.jetstreams, ["wss://own.test".parse().unwrap()]);
    assert_eq!(config.renting.stun_server.unwrap(), "own.test:1");
    assert_eq!(config.renting.ingress_relay.unwrap().to_string(), "https://xrpc.fedproxy.com");
    assert_eq!(config.link.unwrap().relays.len(), 4);

    let config = directory.serve(&["--domain=example.test"]).unwrap();
    let link = config.link.unwrap();
    assert_eq!(link.relays, [config.relays.link.unwrap()]);
    assert_eq!(link.discovery.unwrap().as_str(), "https://dns.iroh.link/pkarr");
    assert_eq!(config.renting.ingress_relay, config.relays.ingress);
}

#[test]
fn a_bidder_takes_only_the_missing_servers_from_the_preset() {
    let counts = |keys: &str| {
        let config = Directory::with_file(&format!("{BIDDER}{keys}")).bidder().unwrap();
        [config.relays.len(), config.jetstreams.len(), config.link.relays.len(), config.link.discovery.iter().len()]
    };
    assert_eq!(counts("link-relay = 'https://own.test'"), [0, 0, 1, 0]);
    assert_eq!(counts("market-preset = 'public'\nlink-udp = '127.0.0.1:1'"), [1, 2, 4, 1]);
    assert_eq!(counts("market-preset = 'public'\nlink-relay = 'https://own.test'"), [1, 2, 1, 1]);
    assert_eq!(counts("market-preset = 'public'\nmarket-full-firehose = true"), [1, 0, 4, 1]);
}

#[test]
fn a_bidders_own_public_url_replaces_the_ingress_relay_of_the_preset() {
    let public = |extra: &[&str]| {
        let flags = ["--cpus=1", "--memory=1Gi", "--disk=20Gi", "--account=host.test", "--market-preset=public"];
        crate::bidder_config(&[&flags[..], &["--state=/unused", "--cache=/unused"], extra].concat()).unwrap().public
    };
    assert!(matches!(public(&[]), Some(PublicConfig::Relay(_))));
    assert!(matches!(public(&["--public-listen=127.0.0.1:1"]), Some(PublicConfig::Listen { .. })));
}
