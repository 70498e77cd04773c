//! Tests the cluster DNS server over loopback sockets, with a fake upstream resolver.

use super::dns_server::{DnsOptions, SharedZone, serve};
use super::dns_upstream::{Resolvers, query_over_tcp, query_over_udp, read_message, write_message};
use super::state::NetworkState;
use super::tests::{annotate_service, node_config, set_service};
use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::RecordType::{self, A, AAAA, CNAME, PTR, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record};
use serde_json::json;
use std::net::SocketAddr;
use test_support::WAIT_TIMEOUT;
use tokio::net::{TcpListener, UdpSocket};
use transport::tcp::Acceptor;

/// The upstream resolver answers every query with an address that reveals the transport.
const UPSTREAM_UDP: &str = "192.0.2.17";
const UPSTREAM_TCP: &str = "192.0.2.6";

async fn bind_both_transports() -> (SocketAddr, UdpSocket, TcpListener) {
    for _ in 0..100 {
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()).await {
            return (udp.local_addr().unwrap(), udp, tcp);
        }
    }
    panic!("no port is free for both TCP and UDP");
}

async fn start_upstream() -> SocketAddr {
    let answer = |query: &[u8], address: &str| {
        let mut message = Message::from_vec(query).unwrap();
        let record = Record::from_rdata(message.queries[0].name().clone(), 1, RData::A(address.parse().unwrap()));
        message.metadata.message_type = MessageType::Response;
        message.add_answer(record).to_vec().unwrap()
    };
    let (address, udp, tcp) = bind_both_transports().await;
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = udp.recv_from(&mut buffer).await {
            udp.send_to(&answer(&buffer[..length], UPSTREAM_UDP), client).await.unwrap();
        }
    });
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = Acceptor::new(&tcp, "the test server").accept().await;
            let query = read_message(&mut stream).await.unwrap();
            write_message(&mut stream, &answer(&query, UPSTREAM_TCP)).await.unwrap();
        }
    });
    address
}

/// Starts a resolver that responds to each UDP query with `code`, and ignores names that start with `silent`.
async fn start_udp_upstream(address: &str, code: ResponseCode) -> std::io::Result<SocketAddr> {
    let socket = UdpSocket::bind(address).await?;
    let address = socket.local_addr()?;
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let mut message = Message::from_vec(&buffer[..length]).unwrap();
            if !message.queries[0].name().to_ascii().starts_with("silent") {
                message.metadata.message_type = MessageType::Response;
                message.metadata.response_code = code;
                socket.send_to(&message.to_vec().unwrap(), client).await.unwrap();
            }
        }
    });
    Ok(address)
}

async fn start_server(resolver: Option<SocketAddr>) -> SocketAddr {
    start_server_with(DnsOptions { resolvers: Resolvers::new(resolver), ..DnsOptions::default() }).await
}

async fn start_server_with(options: DnsOptions) -> SocketAddr {
    let mut state = NetworkState::default();
    set_service(&mut state, "web", json!({"clusterIP": "10.96.0.7"}), json!([]));
    let members = json!([
        {"addresses": ["10.244.0.5"], "hostname": "db-0"},
        {"addresses": ["10.244.0.6"]},
        {"addresses": ["10.244.0.7"], "hostname": "db-1", "conditions": {"ready": false}},
    ]);
    set_service(&mut state, "db", json!({"clusterIP": "None"}), members);
    let many = (0..100).map(|n| json!({"addresses": [format!("10.244.1.{n}")]})).collect();
    set_service(&mut state, "big", json!({"clusterIP": "None"}), many);
    for (name, target) in
        [("out", "example.org"), ("in", "web.default.svc.cluster.local."), ("loop", "loop.default.svc.cluster.local")]
    {
        set_service(&mut state, name, json!({"type": "ExternalName", "externalName": target}), json!([]));
    }
    set_service(&mut state, "empty", json!({"clusterIP": "None"}), json!([]));
    let aliases = "My_Web, api.example.org, db, db-0.db, empty";
    annotate_service(&mut state, "web", node_api::apps::ALIASES_ANNOTATION, aliases);
    let zone = SharedZone::default();
    zone.set(state.zone(&node_config(0)));
    let (address, udp, tcp) = bind_both_transports().await;
    tokio::spawn(serve(udp, tcp, zone, DnsOptions { timeout: WAIT_TIMEOUT, ..options }));
    address
}

/// Encodes a query. `@` stands for the domain of the Services in the namespace `default`.
fn query(name: &str, record_type: RecordType) -> Vec<u8> {
    let name = Name::from_ascii(name.replace('@', "default.svc.cluster.local.")).unwrap();
    Message::new(7, MessageType::Query, OpCode::Query).add_query(Query::query(name, record_type)).to_vec().unwrap()
}

async fn receive(exchange: impl Future<Output = std::io::Result<Vec<u8>>>) -> Message {
    Message::from_vec(&tokio::time::timeout(WAIT_TIMEOUT, exchange).await.unwrap().unwrap()).unwrap()
}

/// Formats the data of the answers with `@` as in [`query`], or the response code if it is an error.
fn describe(response: &Message) -> String {
    let answers: Vec<_> = response.answers.iter().map(|record| record.data.to_string()).collect();
    match response.response_code {
        ResponseCode::NoError => answers.join(", ").replace("default.svc.cluster.local.", "@"),
        code => format!("{code:?}"),
    }
}

async fn check_answers(server: SocketAddr, cases: &[(&str, RecordType, &str)]) {
    for (name, record_type, expected) in cases {
        let response = receive(query_over_udp(server, &query(name, *record_type))).await;
        assert_eq!(describe(&response), *expected, "{name} {record_type}");
    }
}

#[tokio::test]
async fn service_pod_and_endpoint_names_resolve() {
    let cases = [
        ("web.@", A, "10.96.0.7"),
        ("WEB.default.SVC.Cluster.Local", A, "10.96.0.7"),
        ("web.@", AAAA, ""),
        ("db.@", A, "10.244.0.5, 10.244.0.6"),
        ("db-0.db.@", A, "10.244.0.5"),
        ("10-244-0-6.db.@", A, "10.244.0.6"),
        ("db-1.db.@", A, "NXDomain"),
        ("10-244-0-9.a.pod.cluster.local", A, "10.244.0.9"),
        ("x.a.pod.cluster.local", A, "NXDomain"),
        ("web.other.svc.cluster.local", A, "NXDomain"),
        ("@", A, ""),
        ("cluster.local", A, ""),
        ("web.@cluster.local", A, "NXDomain"),
        ("_http._tcp.web.@", SRV, "0 100 80 web.@"),
        ("_http._udp.web.@", SRV, "NXDomain"),
        ("_http._tcp.db.@", SRV, "0 50 8080 10-244-0-6.db.@, 0 50 8080 db-0.db.@"),
        ("dns-version.cluster.local", TXT, "1.1.0"),
        ("notcluster.local", A, UPSTREAM_UDP),
    ];
    check_answers(start_server(Some(start_upstream().await)).await, &cases).await;
}

#[tokio::test]
async fn aliases_resolve_unless_a_service_has_their_name() {
    let cases = [
        ("my_web.@", A, "10.96.0.7"),
        ("my_web.@", AAAA, ""),
        ("my_web.other.svc.cluster.local", A, "NXDomain"),
        ("api.example.org.@", A, "10.96.0.7"),
        ("example.org.@", A, "NXDomain"),
        ("db.@", A, "10.244.0.5, 10.244.0.6"),
        ("db-0.db.@", A, "10.244.0.5"),
        ("empty.@", A, "NXDomain"),
    ];
    check_answers(start_server(None).await, &cases).await;
}

#[tokio::test]
async fn cluster_addresses_resolve_to_names() {
    let cases = [
        ("7.0.96.10.in-addr.arpa", PTR, "web.@"),
        ("5.0.244.10.in-addr.arpa", PTR, "db-0.db.@"),
        ("99.0.96.10.in-addr.arpa", PTR, "NXDomain"),
        ("1.2.0.192.in-addr.arpa", PTR, UPSTREAM_UDP),
    ];
    check_answers(start_server(Some(start_upstream().await)).await, &cases).await;
}

#[tokio::test]
async fn external_names_include_the_addresses_of_their_target() {
    let cases = [
        ("out.@", A, "example.org., 192.0.2.17"),
        ("out.@", CNAME, "example.org."),
        ("in.@", A, "web.@, 10.96.0.7"),
        ("loop.@", A, "ServFail"),
    ];
    check_answers(start_server(Some(start_upstream().await)).await, &cases).await;
    check_answers(start_server(None).await, &[("out.@", A, "example.org."), ("example.org", A, "NXDomain")]).await;
}

#[tokio::test]
async fn tcp_queries_are_forwarded_over_tcp() {
    let server = start_server(Some(start_upstream().await)).await;
    assert_eq!(describe(&receive(query_over_tcp(server, &query("example.org", A))).await), UPSTREAM_TCP);
}

#[tokio::test]
async fn long_responses_are_truncated_only_over_udp() {
    let (server, query) = (start_server(None).await, query("big.@", A));
    let udp = receive(query_over_udp(server, &query)).await;
    assert!(udp.truncation && !udp.answers.is_empty() && udp.to_vec().unwrap().len() <= 512, "{udp}");
    let tcp = receive(query_over_tcp(server, &query)).await;
    assert_eq!((tcp.truncation, tcp.answers.len()), (false, 100));
}

#[tokio::test]
async fn malformed_queries_are_rejected_and_other_messages_ignored() {
    let (server, query) = (start_server(None).await, query("web.@", A));
    // Each truncated query still has the 12-byte DNS header.
    for length in 12..query.len() {
        assert_eq!(describe(&receive(query_over_udp(server, &query[..length])).await), "FormErr", "cut at {length}");
    }
    let response = receive(query_over_udp(server, &query)).await.to_vec().unwrap();
    for message in [&response[..], &query[..5]] {
        assert_eq!(query_over_tcp(server, message).await.unwrap_err().kind(), std::io::ErrorKind::UnexpectedEof);
    }
}

#[tokio::test]
async fn an_ipv6_resolver_gets_the_queries() {
    let Ok(upstream) = start_udp_upstream("[::1]:0", ResponseCode::NXDomain).await else {
        test_support::skip!("needs IPv6 on the loopback interface");
    };
    check_answers(start_server(Some(upstream)).await, &[("outside.test", A, "NXDomain")]).await;
}

#[tokio::test]
async fn silent_and_failing_resolvers_are_passed_over_and_the_working_one_is_remembered() {
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let refusing = start_udp_upstream("127.0.0.1:0", ResponseCode::Refused).await.unwrap();
    let resolvers = Resolvers::new([silent.local_addr().unwrap(), refusing, start_upstream().await]);
    let server = start_server_with(DnsOptions { resolvers, ..DnsOptions::default() }).await;
    check_answers(server, &[("first.test", A, UPSTREAM_UDP), ("second.test", A, UPSTREAM_UDP)]).await;
    let mut buffer = [0; 512];
    silent.recv_from(&mut buffer).await.unwrap();
    assert!(silent.try_recv_from(&mut buffer).is_err(), "the silent resolver got the second query too");

    check_answers(start_server(Some(refusing)).await, &[("outside.test", A, "Refused")]).await;
}

#[tokio::test]
async fn a_flood_from_one_pod_leaves_the_queries_of_another_answered() {
    let upstream = start_udp_upstream("127.0.0.1:0", ResponseCode::NXDomain).await.unwrap();
    let resolvers = Resolvers::new([upstream]);
    let server = start_server_with(DnsOptions { resolvers, max_concurrent: 8, ..DnsOptions::default() }).await;
    let flooding_pod = UdpSocket::bind("127.0.0.2:0").await.unwrap();
    for _ in 0..32 {
        flooding_pod.send_to(&query("silent.test", A), server).await.unwrap();
    }
    check_answers(server, &[("outside.test", A, "NXDomain")]).await;
}
