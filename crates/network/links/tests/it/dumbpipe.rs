//! Wire compatibility with the `dumbpipe` program, which forwards TCP over iroh.
//!
//! The program always contacts public servers, so a plain iroh endpoint takes its place.
//! `cargo xtask e2e real-dumbpipe` tests the program itself, in a network namespace.
//!
//! iroh is a peer-to-peer QUIC library. A ticket holds a peer's public key and addresses. In dumbpipe's protocol, the
//! client starts every stream with `hello`.

use links::{Error, SecretKey, Ticket, dumbpipe, testing};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use transport::tcp::Acceptor;

use crate::support::*;

#[test]
fn ticket_is_base32_of_version_key_and_address_count() {
    let id = SecretKey::from_bytes(&[7; 32]).public();
    let bytes = [&[0][..], id.as_bytes(), &[0]].concat();
    let text = format!("endpoint{}", data_encoding::BASE32_NOPAD.encode(&bytes).to_lowercase());
    assert_eq!(Ticket::new(id, []).to_string(), text);
    assert_eq!(format!("iroh://{text}").parse(), Ok(Ticket::new(id, [])));

    // A ticket may hold at most 32 addresses.
    let many_relays = Ticket::new(id, (1..=33).map(|port| format!("http://relay.test:{port}").parse().unwrap()));
    for invalid in ["", "endpoint", "endpointé", &text[..40], &text.repeat(100), &many_relays.to_string()] {
        assert!(matches!(invalid.parse::<Ticket>(), Err(Error::InvalidTicket(_))), "{invalid}");
    }
}

#[tokio::test]
async fn dumbpipe_client_reaches_a_forwarded_port() {
    let (server, target) = (testing::endpoint().await, TcpListener::bind(ANY_LOOPBACK_PORT).await.unwrap());
    server.serve(dumbpipe::ALPN, dumbpipe::forward_to(target.local_addr().unwrap()));
    tokio::spawn(async move {
        let (mut socket, mut request) = (Acceptor::new(&target, "the test server").accept().await.0, Vec::new());
        socket.read_to_end(&mut request).await.unwrap();
        socket.write_all(&request.to_ascii_uppercase()).await.unwrap();
    });

    let client = plain_iroh_endpoint().await;
    let connection = client.connect(address_of(&server), b"DUMBPIPEV0").await.unwrap();
    for (handshake, expected) in [("wrong", ""), ("hello", "DATA")] {
        let (mut send, mut receive) = connection.open_bi().await.unwrap();
        send.write_all(format!("{handshake}data").as_bytes()).await.unwrap();
        send.finish().unwrap();
        assert_eq!(with_timeout(receive.read_to_end(100)).await.unwrap(), expected.as_bytes());
    }
}

#[tokio::test]
async fn proxy_opens_one_connection_per_stream_to_a_dumbpipe_server() {
    let (server, listener) = (plain_iroh_endpoint().await, TcpListener::bind(ANY_LOOPBACK_PORT).await.unwrap());
    server.set_alpns(vec![b"DUMBPIPEV0".to_vec()]);
    let address = listener.local_addr().unwrap();
    tokio::spawn(dumbpipe::proxy(listener, testing::endpoint().await.client(ticket_of(&server))));

    let mut sockets = Vec::new();
    for _ in 0..3 {
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(b"data").await.unwrap();
        socket.shutdown().await.unwrap();
        sockets.push(socket);
    }
    let mut open_connections = Vec::new();
    for _ in &sockets {
        let connection = with_timeout(server.accept()).await.unwrap().await.unwrap();
        let (mut send, mut receive) = connection.accept_bi().await.unwrap();
        assert_eq!(receive.read_to_end(100).await.unwrap(), b"hellodata");
        send.write_all(b"reply").await.unwrap();
        open_connections.push(connection);
    }
    for mut socket in sockets {
        let mut reply = String::new();
        with_timeout(socket.read_to_string(&mut reply)).await.unwrap();
        assert_eq!(reply, "reply");
    }
}

#[tokio::test]
async fn a_reset_passes_in_both_directions_after_its_data() {
    let (server, target) = (testing::endpoint().await, TcpListener::bind(ANY_LOOPBACK_PORT).await.unwrap());
    server.serve(dumbpipe::ALPN, dumbpipe::forward_to(target.local_addr().unwrap()));
    let listener = TcpListener::bind(ANY_LOOPBACK_PORT).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(dumbpipe::proxy(listener, testing::endpoint().await.client(server.ticket())));

    for client_resets in [true, false] {
        let mut client = TcpStream::connect(address).await.unwrap();
        let (mut backend, _) = with_timeout(Acceptor::new(&target, "the test server").accept()).await;
        client.write_u8(0).await.unwrap();
        with_timeout(backend.read_u8()).await.unwrap();
        let (mut sender, mut receiver) = if client_resets { (client, backend) } else { (backend, client) };
        sender.write_all(b"half").await.unwrap();
        sender.set_zero_linger().unwrap();
        drop(sender);
        let mut received = Vec::new();
        let error = with_timeout(receiver.read_to_end(&mut received)).await.unwrap_err();
        assert_eq!((&received[..], error.kind()), (&b"half"[..], std::io::ErrorKind::ConnectionReset));
    }
}
