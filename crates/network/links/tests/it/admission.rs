//! A server's gate for new peers, and the accounts of its connections.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use iroh::endpoint::presets;
use iroh::{RelayConfig, RelayMode};
use links::admission::{Admission, ExpectedNodes};
use links::{Client, Endpoint, EndpointId, Error, Limits, Options, SecretKey, Stream, Udp, testing};

use crate::support::*;

#[tokio::test]
async fn an_overloaded_server_refuses_new_peers_and_serves_the_others() {
    let is_overloaded = Arc::new(AtomicBool::new(true));
    let admission = Admission::new(NonZeroUsize::MIN, {
        let is_overloaded = Arc::clone(&is_overloaded);
        move || if is_overloaded.load(Ordering::Relaxed) { Duration::from_secs(1) } else { Duration::ZERO }
    });
    let server = bind(testing::options()).await;
    server.set_admission(admission.clone());
    let mut admitted = Vec::new();
    let (refused, error) = with_timeout(async {
        loop {
            let client = testing::endpoint().await.client(server.ticket());
            match client.open(ECHO).await {
                Ok(stream) => admitted.push((client, stream)),
                Err(error) => return (client, error),
            }
        }
    })
    .await;
    assert!(matches!(&error, Error::Connect(cause) if cause.contains("refused")), "{error}");
    assert_eq!(admission.status().waiting_peers, 1);
    ping(&mut admitted[0].1).await.unwrap();

    is_overloaded.store(false, Ordering::Relaxed);
    wait_for_echo(&refused).await;
    assert_eq!(admission.status().waiting_peers, 0);
}

/// Connects new peers until one is refused.
async fn fill_seats(server: &Endpoint, options: &Options) -> Vec<(Client, Stream)> {
    let mut admitted = Vec::new();
    with_timeout(async {
        loop {
            let client = bind(options.clone()).await.client(server.ticket());
            let Ok(stream) = open_echo(&client).await else { return admitted };
            admitted.push((client, stream));
        }
    })
    .await
}

/// Its seats last for 30 seconds.
fn overloaded_admission() -> Admission {
    Admission::new(NonZeroUsize::MIN, || Duration::from_secs(1))
}

fn expect(admission: &Admission, node: EndpointId) {
    let mut expected = ExpectedNodes::default();
    expected.add_key(node, "shop");
    admission.set_expected_nodes(expected);
}

#[tokio::test]
async fn a_node_is_recognized_by_its_key_or_its_pass_while_strangers_have_all_seats() {
    let relay = start_relay().await;
    let options = relay_only(relay.url());
    let admission = overloaded_admission();
    let server = bind(options.clone()).await;
    server.set_admission(admission.clone());
    let _strangers = fill_seats(&server, &options).await;

    let rented = bind(options.clone()).await;
    let mut expected = ExpectedNodes::default();
    expected.add_key(rented.id(), "shop");
    expected.add_pass(SECRET_DIGEST, "blog");
    admission.set_expected_nodes(expected);
    let _stream = open_echo(&rented.client(server.ticket())).await.unwrap();
    assert_eq!(admission.account_of(rented.id()).as_deref(), Some("shop"));
    for is_admitted in [true, false] {
        let holder = Endpoint::bind_with_secret(SecretKey::generate(), options.clone(), Some("secret")).await.unwrap();
        let client = holder.client(server.ticket());
        assert_eq!(open_echo(&client).await.is_ok(), is_admitted);
    }
}

#[tokio::test]
async fn a_node_with_a_direct_path_is_recognized_while_strangers_have_all_seats() {
    let relay = start_relay().await;
    let strangers = relay_only(relay.url());
    let admission = overloaded_admission();
    let server = bind(Options { udp: Udp::Bind(ANY_LOOPBACK_PORT), ..strangers.clone() }).await;
    server.set_admission(admission.clone());
    let _strangers = fill_seats(&server, &strangers).await;

    let relays = RelayMode::Custom([RelayConfig::new(relay.url(), None)].into_iter().collect());
    let builder = iroh::Endpoint::builder(presets::Minimal).relay_mode(relays).clear_ip_transports();
    let node = builder.bind_addr(ANY_LOOPBACK_PORT).unwrap().bind().await.unwrap();
    expect(&admission, node.id());
    let connection = with_timeout(node.connect(address_of(&server), ECHO)).await.unwrap();
    with_timeout(async {
        while !connection.paths().iter().any(|path| path.is_ip() && path.is_selected()) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    with_timeout(node.connect(address_of(&server), ECHO)).await.unwrap();
}

#[tokio::test]
async fn strangers_leave_a_quarter_of_the_streams_to_nodes() {
    let admission = Admission::new(NonZeroUsize::MIN, || Duration::ZERO);
    let server = bind(Options { limits: Limits { streams: 8, ..Limits::default() }, ..testing::options() }).await;
    server.set_admission(admission.clone());
    let node = testing::endpoint().await;
    expect(&admission, node.id());
    let mut streams = Vec::new();
    for (peer, total) in [(testing::endpoint().await, 6), (node, 8)] {
        let client = peer.client(server.ticket());
        while let Ok(stream) = open_echo(&client).await {
            streams.push((client.clone(), stream));
        }
        assert_eq!(streams.len(), total);
    }
}

#[tokio::test]
async fn the_keys_of_released_nodes_leave_connections_for_an_expected_node_of_their_account() {
    let relay = start_relay().await;
    let options = relay_only(relay.url());
    let admission = Admission::new(NonZeroUsize::new(16).unwrap(), || Duration::ZERO);
    let server = bind(Options { limits: Limits { connections: 8, ..Limits::default() }, ..options.clone() }).await;
    server.set_admission(admission.clone());
    let mut streams = Vec::new();
    loop {
        let released = bind(options.clone()).await;
        let client = released.client(server.ticket());
        let Ok(stream) = open_echo(&client).await else { break };
        admission.charge(released.id(), "shop");
        streams.push((client, stream));
    }
    assert_eq!(streams.len(), 7);
    let node = bind(options).await;
    expect(&admission, node.id());
    open_echo(&node.client(server.ticket())).await.unwrap();
}

#[tokio::test]
async fn an_endpoint_refuses_connections_until_it_serves_a_protocol() {
    let server = testing::endpoint().await;
    let client = testing::endpoint().await.client(server.ticket());
    assert!(matches!(client.open(ECHO).await, Err(Error::Connect(cause)) if cause.contains("refused")));
    server.serve(ECHO, echo);
    wait_for_echo(&client).await;
}

#[tokio::test]
async fn a_peer_is_charged_until_its_last_connection_closes() {
    let admission = Admission::new(NonZeroUsize::MIN, || Duration::ZERO);
    let server = bind(testing::options()).await;
    server.set_admission(admission.clone());
    let peer = testing::endpoint().await;
    let _stream = open_echo(&peer.client(server.ticket())).await.unwrap();
    assert_eq!(admission.account_of(peer.id()), None);
    admission.charge(peer.id(), "account");
    assert_eq!(admission.account_of(peer.id()).as_deref(), Some("account"));

    peer.close().await;
    with_timeout(async {
        while admission.account_of(peer.id()).is_some() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_server_acknowledges_packets_while_its_runtime_is_blocked() {
    let server = Endpoint::bind_server(SecretKey::generate(), testing::options(), None).await.unwrap();
    server.serve(ECHO, echo);
    let address = address_of(&server);
    let (report_echo, echoed) = tokio::sync::oneshot::channel();
    let (report_block, blocked) = tokio::sync::oneshot::channel();
    let client = async move {
        let endpoint = plain_iroh_endpoint().await;
        let connection = endpoint.connect(address, ECHO).await.unwrap();
        let (mut send, mut receive) = connection.open_bi().await.unwrap();
        send.write_all(b"hello!").await.unwrap();
        receive.read_exact(&mut [0]).await.unwrap();
        report_echo.send(()).unwrap();
        blocked.await.unwrap();
        send.finish().unwrap();
        send.stopped().await.unwrap()
    };
    let thread = std::thread::spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(with_timeout(client)));
    echoed.await.unwrap();
    report_block.send(()).unwrap();
    assert_eq!(thread.join().unwrap(), None);
}
