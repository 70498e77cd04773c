//! Forwarded streams migrate to another endpoint, and their former endpoint becomes free.

use std::net::UdpSocket;
use std::time::Duration;

use links::dumbpipe::{self, Forwarder};
use links::relay::Relay;
use links::{Client, Endpoint, testing};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use transport::tcp::Acceptor;

use crate::support::{ANY_LOOPBACK_PORT, address_of, bind, open_echo, ping, relay_only, start_relay, with_timeout};

/// A server that forwards its streams to a TCP echo server.
struct Fixture {
    relay: Relay,
    forwarder: Forwarder,
    first: Endpoint,
    second: Endpoint,
    client: Client,
}

impl Fixture {
    async fn start() -> Self {
        let relay = start_relay().await;
        let target = TcpListener::bind(ANY_LOOPBACK_PORT).await.unwrap();
        let forwarder = Forwarder::default();
        let first = bind(relay_only(relay.url())).await;
        first.serve(dumbpipe::ALPN, forwarder.handler(target.local_addr().unwrap()));
        tokio::spawn(async move {
            loop {
                let (mut reader, mut writer) = Acceptor::new(&target, "the echo server").accept().await.0.into_split();
                tokio::spawn(async move { tokio::io::copy(&mut reader, &mut writer).await });
            }
        });
        let second = bind(relay_only(relay.url())).await;
        let client = bind(relay_only(relay.url())).await.client(first.ticket());
        Self { relay, forwarder, first, second, client }
    }

    async fn connect_through_proxy(&self) -> TcpStream {
        let listener = TcpListener::bind(ANY_LOOPBACK_PORT).await.unwrap();
        let mut socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        tokio::spawn(dumbpipe::proxy(listener, self.client.clone()));
        expect_echo(&mut socket, b"connected").await;
        socket
    }
}

async fn expect_echo(socket: &mut TcpStream, data: &[u8]) {
    let (mut reader, mut writer) = socket.split();
    let mut echoed = vec![0; data.len()];
    with_timeout(async { tokio::try_join!(writer.write_all(data), reader.read_exact(&mut echoed)) }).await.unwrap();
    assert!(echoed == data, "the echo differs");
}

#[tokio::test]
async fn busy_and_idle_streams_outlast_their_endpoint() {
    let fixture = Fixture::start().await;
    let mut busy = fixture.connect_through_proxy().await;
    let idle = fixture.connect_through_proxy().await;
    let data: Vec<u8> = (0..300_000_u32).flat_map(u32::to_be_bytes).collect();
    let closed = runtime::Shutdown::new();
    let send = async {
        while !closed.is_triggered() {
            expect_echo(&mut busy, &data).await;
        }
    };
    let migrate = async {
        with_timeout(fixture.forwarder.migrate_to(&fixture.second)).await;
        fixture.first.close().await;
        closed.trigger();
    };
    tokio::join!(send, migrate);

    for mut socket in [busy, idle] {
        socket.write_all(b"last").await.unwrap();
        socket.shutdown().await.unwrap();
        let mut rest = Vec::new();
        with_timeout(socket.read_to_end(&mut rest)).await.unwrap();
        assert_eq!(rest, b"last");
    }
}

#[tokio::test]
async fn a_migrated_stream_ends_although_its_close_is_lost() {
    let fixture = Fixture::start().await;
    let mut socket = fixture.connect_through_proxy().await;
    with_timeout(fixture.forwarder.migrate_to(&fixture.second)).await;
    fixture.relay.shutdown().await;
    fixture.second.close().await;
    // QUIC alone would take 30 s.
    tokio::time::timeout(Duration::from_secs(25), socket.read_u8()).await.unwrap().unwrap_err();
}

#[tokio::test]
async fn a_stream_that_ignores_the_notice_works_until_it_is_disconnected() {
    let fixture = Fixture::start().await;
    let mut stream = fixture.client.open(dumbpipe::ALPN).await.unwrap();
    ping(&mut stream).await.unwrap();
    let mut migration = Box::pin(fixture.forwarder.migrate_to(&fixture.second));
    tokio::select! {
        biased;
        () = &mut migration => panic!("the stream counts as migrated"),
        result = ping(&mut stream) => result.unwrap(),
    }
    fixture.first.disconnect_clients();
    with_timeout(stream.read_u8()).await.unwrap_err();
    with_timeout(migration).await;
}

#[tokio::test]
async fn a_closed_endpoint_frees_its_port_while_it_has_clones() {
    let endpoint = bind(testing::options()).await;
    let peer = bind(testing::options()).await;
    let client = endpoint.client(peer.ticket());
    open_echo(&client).await.unwrap();
    let _incoming = open_echo(&peer.client(endpoint.ticket())).await.unwrap();
    let silent_target = TcpListener::bind(ANY_LOOPBACK_PORT).await.unwrap();
    endpoint.serve(dumbpipe::ALPN, Forwarder::default().handler(silent_target.local_addr().unwrap()));
    let mut forwarded = peer.client(endpoint.ticket()).open(dumbpipe::ALPN).await.unwrap();
    forwarded.shutdown().await.unwrap();
    let (mut accepted, _) = with_timeout(Acceptor::new(&silent_target, "the target").accept()).await;
    with_timeout(accepted.read_u8()).await.unwrap_err();
    let address = *address_of(&endpoint).ip_addrs().next().unwrap();
    endpoint.close().await;
    with_timeout(async {
        while UdpSocket::bind(address).is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    open_echo(&client).await.unwrap_err();
}
