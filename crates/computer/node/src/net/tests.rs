//! Tests of address allocation, netlink encoding, DNS and Service rules.

use super::address::{AddressPool, Cidr};
use super::dns::{Endpoint, NamedPort, Outcome, Record, Target, Zone, handle_query};
use super::dns_server::{DnsOptions, SharedZone, serve};
use super::netlink;
use super::nft::{ClusterCidrs, Forward, Protocol};
use super::services::{ServiceOptions, Services};
use crate::watch::Change;
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

const TYPE_A: u16 = 1;
const TYPE_AAAA: u16 = 28;
const TYPE_SRV: u16 = 33;
const NO_ERROR: u8 = 0;
const FORMAT_ERROR: u8 = 1;
const NXDOMAIN: u8 = 3;
const REFUSED: u8 = 5;
const RESPONSE_CODE_MASK: u8 = 15;
const TRUNCATED_FLAG: u8 = 2;

#[test]
fn cidrs_are_parsed_and_address_reuse_is_delayed() {
    let range: Cidr = "10.244.3.9/29".parse().unwrap();
    assert_eq!(range, Cidr { base: Ipv4Addr::new(10, 244, 3, 8), prefix: 29 });
    for bad in ["10.0.0.0", "10.0.0.0/33", "a/8", "::/8"] {
        assert!(bad.parse::<Cidr>().unwrap_err().contains("is not an IPv4 range"), "{bad}");
    }
    let mut pool = AddressPool::new(range);
    assert_eq!(pool.gateway(), Some(Ipv4Addr::new(10, 244, 3, 9)));
    let allocated: Vec<_> = std::iter::from_fn(|| pool.allocate()).collect();
    assert_eq!(allocated.iter().map(|a| a.octets()[3]).collect::<Vec<_>>(), [10, 11, 12, 13, 14]);
    pool.release(allocated[1]);
    assert_eq!(pool.allocate(), Some(allocated[1]));
    assert_eq!(pool.allocate(), None);
    let mut pool = AddressPool::new(range);
    let first = pool.allocate().unwrap();
    pool.release(first);
    assert_ne!(pool.allocate(), Some(first));
    assert_eq!(AddressPool::new("10.0.0.0/31".parse().unwrap()).allocate(), None);
}

#[test]
fn messages_are_padded_nested_and_numbered() {
    let mut message = netlink::Message::new(16, 0);
    message.string(3, "lo").nested(18, |inner| {
        inner.string(1, "veth");
    });
    let bytes = message.finish(7);
    assert_eq!(u32::from_ne_bytes(bytes[..4].try_into().unwrap()) as usize, bytes.len());
    assert_eq!(&bytes[8..12], 7u32.to_ne_bytes());
    assert_eq!(&bytes[16..24], [7, 0, 3, 0, b'l', b'o', 0, 0]);
    assert_eq!(&bytes[24..28], [16, 0, 18, 0x80]);
    assert_eq!(bytes.len(), 40);
}

#[test]
fn netlink_acks_match_by_sequence_number() {
    let reply = |sequence: u32, code: i32| {
        // A 36-byte NLMSG_ERROR message. Error code 0 is an acknowledgement.
        let mut bytes = vec![36, 0, 0, 0, 2, 0, 0, 0];
        bytes.extend_from_slice(&sequence.to_ne_bytes());
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&code.to_ne_bytes());
        bytes.resize(36, 0);
        bytes
    };
    assert!(netlink::parse_ack(&reply(6, 0), 7).is_none());
    assert!(netlink::parse_ack(&reply(7, 0), 7).unwrap().is_ok());
    let both = [reply(6, 0), reply(7, -17)].concat();
    assert_eq!(netlink::parse_ack(&both, 7).unwrap().unwrap_err().raw_os_error(), Some(17));
    assert!(netlink::parse_ack(&[0; 40], 7).is_none());
    assert!(netlink::parse_ack(&reply(7, 0)[..17], 7).is_none());
}

fn query(name: &str, record_type: u16) -> Vec<u8> {
    let mut bytes = vec![0xab, 0xcd, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        bytes.push(u8::try_from(label.len()).unwrap());
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.push(0);
    bytes.extend_from_slice(&record_type.to_be_bytes());
    bytes.extend_from_slice(&[0, 1]);
    bytes
}

fn zone() -> Zone {
    let ports = vec![NamedPort { name: "http".into(), protocol: "tcp", port: 80 }];
    let endpoint = |hostname: Option<&str>, last_octet| Endpoint {
        hostname: hostname.map(str::to_owned),
        address: Ipv4Addr::new(10, 244, 0, last_octet),
    };
    let record = |target| Record { target, ports: ports.clone() };
    Zone {
        domain: "cluster.local".into(),
        services: [
            (("a".into(), "web".into()), record(Target::Address(Ipv4Addr::new(10, 96, 0, 7)))),
            (("a".into(), "db".into()), record(Target::Headless(vec![endpoint(Some("db-0"), 5), endpoint(None, 6)]))),
            (("a".into(), "out".into()), record(Target::Name("example.org".into()))),
        ]
        .into(),
    }
}

/// Returns the response code, the number of answers and the answer section.
fn lookup(name: &str, record_type: u16) -> (u8, u16, Vec<u8>) {
    match handle_query(&query(name, record_type), &zone(), true) {
        Outcome::Reply(reply) => {
            assert_eq!(reply[..2], [0xab, 0xcd]);
            let question_bytes = query(name, record_type).len();
            (reply[3] & RESPONSE_CODE_MASK, u16::from_be_bytes([reply[6], reply[7]]), reply[question_bytes..].to_vec())
        }
        other => panic!("{name}: {other:?}"),
    }
}

#[test]
fn service_pod_and_endpoint_names_resolve() {
    for (name, record_type, code, addresses) in [
        ("web.a.svc.cluster.local", TYPE_A, NO_ERROR, vec![[10, 96, 0, 7]]),
        ("WEB.a.SVC.Cluster.Local", TYPE_A, NO_ERROR, vec![[10, 96, 0, 7]]),
        ("web.a.svc.cluster.local", TYPE_AAAA, NO_ERROR, vec![]),
        ("db.a.svc.cluster.local", TYPE_A, NO_ERROR, vec![[10, 244, 0, 5], [10, 244, 0, 6]]),
        ("db-0.db.a.svc.cluster.local", TYPE_A, NO_ERROR, vec![[10, 244, 0, 5]]),
        ("10-244-0-6.db.a.svc.cluster.local", TYPE_A, NO_ERROR, vec![[10, 244, 0, 6]]),
        ("db-1.db.a.svc.cluster.local", TYPE_A, NXDOMAIN, vec![]),
        ("10-244-0-9.a.pod.cluster.local", TYPE_A, NO_ERROR, vec![[10, 244, 0, 9]]),
        ("x.a.pod.cluster.local", TYPE_A, NXDOMAIN, vec![]),
        ("web.b.svc.cluster.local", TYPE_A, NXDOMAIN, vec![]),
        ("a.svc.cluster.local", TYPE_A, NO_ERROR, vec![]),
        ("cluster.local", TYPE_A, NO_ERROR, vec![]),
        ("web.a.svc.cluster.local.cluster.local", TYPE_A, NXDOMAIN, vec![]),
    ] {
        let (actual_code, count, data) = lookup(name, record_type);
        assert_eq!((actual_code, usize::from(count)), (code, addresses.len()), "{name}");
        let answered: Vec<[u8; 4]> = data.chunks(16).map(|record| record[12..16].try_into().unwrap()).collect();
        assert_eq!(answered, addresses, "{name}");
    }
    let (code, count, data) = lookup("_http._tcp.web.a.svc.cluster.local", TYPE_SRV);
    assert_eq!((code, count), (0, 1));
    assert_eq!(&data[12..18], [0, 0, 0, 100, 0, 80]);
    assert_eq!(lookup("_http._udp.web.a.svc.cluster.local", TYPE_SRV).0, NXDOMAIN);
    let (_, count, data) = lookup("out.a.svc.cluster.local", TYPE_A);
    assert_eq!((count, data[3]), (1, 5));
}

#[test]
fn external_queries_are_forwarded_and_malformed_ones_rejected() {
    assert_eq!(handle_query(&query("example.org", TYPE_A), &zone(), true), Outcome::Forward);
    assert_eq!(handle_query(&query("notcluster.local", TYPE_A), &zone(), true), Outcome::Forward);
    assert_eq!(handle_query(&[0; 5], &zone(), true), Outcome::Drop);
    let mut response = query("web.a.svc.cluster.local", TYPE_A);
    response[2] |= 0x80;
    assert_eq!(handle_query(&response, &zone(), true), Outcome::Drop);
    let full_query = query("web.a.svc.cluster.local", TYPE_A);
    for length in 12..full_query.len() {
        match handle_query(&full_query[..length], &zone(), true) {
            Outcome::Reply(reply) => assert_eq!(reply[3] & RESPONSE_CODE_MASK, FORMAT_ERROR, "cut at {length}"),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn long_responses_are_truncated_only_over_udp() {
    let mut zone = zone();
    let endpoints =
        (0..100).map(|n| Endpoint { hostname: None, address: Ipv4Addr::new(10, 244, 1, n) }).collect::<Vec<_>>();
    zone.services.insert(("a".into(), "big".into()), Record { target: Target::Headless(endpoints), ports: vec![] });
    let query = query("big.a.svc.cluster.local", TYPE_A);
    let Outcome::Reply(udp) = handle_query(&query, &zone, true) else { panic!() };
    assert!(udp.len() <= 512 && udp[2] & TRUNCATED_FLAG != 0);
    let Outcome::Reply(tcp) = handle_query(&query, &zone, false) else { panic!() };
    assert!(tcp[2] & TRUNCATED_FLAG == 0 && u16::from_be_bytes([tcp[6], tcp[7]]) == 100);
}

#[tokio::test]
async fn the_server_answers_on_both_transports_and_forwards() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let resolver = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let options = DnsOptions {
        resolver: Some(resolver.local_addr().unwrap()),
        timeout: Duration::from_secs(5),
        max_concurrent: 4,
    };
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        let (length, from) = resolver.recv_from(&mut buffer).await.unwrap();
        // The fake upstream resolver answers REFUSED.
        buffer[3] = 0x85;
        resolver.send_to(&buffer[..length], from).await.unwrap();
    });
    let udp = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let tcp = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (udp_address, tcp_address): (SocketAddr, SocketAddr) = (udp.local_addr().unwrap(), tcp.local_addr().unwrap());
    let shared = SharedZone::default();
    shared.set(zone());
    let server = tokio::spawn(serve(udp, tcp, shared, options));
    let client = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mut buffer = [0; 512];
    for (name, code) in [("web.a.svc.cluster.local", NO_ERROR), ("example.org", REFUSED)] {
        client.send_to(&query(name, TYPE_A), udp_address).await.unwrap();
        let received = tokio::time::timeout(Duration::from_secs(5), client.recv(&mut buffer)).await;
        assert!(received.unwrap().unwrap() > 12);
        assert_eq!(buffer[3] & RESPONSE_CODE_MASK, code, "{name}");
    }
    let mut stream = tokio::net::TcpStream::connect(tcp_address).await.unwrap();
    let query = query("web.a.svc.cluster.local", TYPE_A);
    stream.write_u16(u16::try_from(query.len()).unwrap()).await.unwrap();
    stream.write_all(&query).await.unwrap();
    let length = stream.read_u16().await.unwrap();
    assert_eq!(usize::from(length), query.len() + 16);
    server.abort();
}

#[test]
fn services_produce_dns_records_and_forwarding_rules() {
    let service = |name: &str, ip: &str| {
        test_support::from_value(json!({
            "metadata": {"namespace": "a", "name": name},
            "spec": {"clusterIP": ip, "ports": [{"name": "http", "port": 80}, {"name": "d", "port": 53, "protocol": "UDP"}]},
        }))
        .unwrap()
    };
    let kubernetes = test_support::from_value(json!({
        "metadata": {"namespace": "default", "name": "kubernetes"},
        "spec": {"clusterIP": "10.96.0.1", "ports": [{"name": "https", "port": 443}]},
    }))
    .unwrap();
    let slice = test_support::from_value(json!({
        "metadata": {"namespace": "a", "name": "web-1", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}],
        "endpoints": [
            {"addresses": ["10.244.0.5"]},
            {"addresses": ["10.244.0.6"], "conditions": {"ready": false}},
            {"addresses": ["10.244.0.4"], "conditions": {"ready": true}},
            {"addresses": ["10.244.0.7"], "conditions": {"ready": false, "serving": true, "terminating": true}},
        ],
    }))
    .unwrap();
    // A Service whose endpoints are all terminating.
    let terminating = test_support::from_value(json!({
        "metadata": {"namespace": "a", "name": "ends-1", "labels": {"kubernetes.io/service-name": "ends"}},
        "addressType": "IPv4", "ports": [{"name": "http", "port": 8080}],
        "endpoints": [
            {"addresses": ["10.244.0.8"], "conditions": {"ready": false, "serving": false, "terminating": true}},
            {"addresses": ["10.244.0.9"], "conditions": {"ready": false, "serving": true, "terminating": true}},
        ],
    }))
    .unwrap();
    let mut services = Services::default();
    services.apply_service(Change::Listed(vec![
        service("web", "10.96.0.7"),
        service("dns", "10.96.0.10"),
        service("ends", "10.96.0.8"),
        kubernetes,
    ]));
    services.apply_slice(Change::Applied(slice));
    services.apply_slice(Change::Applied(terminating));
    let options = ServiceOptions {
        cluster_domain: "cluster.local".into(),
        host_endpoints: vec!["10.0.2.2:6443".parse().unwrap()],
        local_addresses: vec![Ipv4Addr::new(10, 96, 0, 10)],
    };
    let (zone, mut forwards) = services.zone_and_forwards(&options);
    assert_eq!(zone.services.len(), 4);
    let terminating_index = forwards.iter().position(|forward| forward.address == Ipv4Addr::new(10, 96, 0, 8)).unwrap();
    assert_eq!(forwards.remove(terminating_index).endpoints, ["10.244.0.9:8080".parse().unwrap()]);
    assert_eq!(
        forwards,
        [
            Forward {
                protocol: Protocol::Tcp,
                address: Ipv4Addr::new(10, 96, 0, 7),
                port: 80,
                endpoints: vec!["10.244.0.4:8080".parse().unwrap(), "10.244.0.5:8080".parse().unwrap()],
            },
            Forward {
                protocol: Protocol::Tcp,
                address: Ipv4Addr::new(10, 96, 0, 1),
                port: 443,
                endpoints: vec!["10.0.2.2:6443".parse().unwrap()],
            },
        ]
    );
    let ranges = ClusterCidrs { pods: "10.244.0.0/24".parse().unwrap(), services: "10.96.0.0/16".parse().unwrap() };
    // Three table messages, five chains, three DNAT rules and a reject rule per direction, and two masquerade rules.
    let message_count = |host_endpoints: &[_]| super::nft::ruleset_messages(ranges, host_endpoints, &forwards).len();
    assert_eq!(message_count(&[]), 3 + 5 + 2 * 4 + 2);
    // One more rule blocks Pods from the registry.
    let host_endpoints = ["10.0.2.2:6443".parse().unwrap(), "10.0.2.2:5000".parse().unwrap()];
    assert_eq!(message_count(&host_endpoints), message_count(&[]) + 1);
}
