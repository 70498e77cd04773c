//! Connects two peers on loopback.

use crate::peer::Step;
use crate::streams::MAX_STREAMS;
use crate::{Connection, Datagram, ForwardedPort, Offer, Peer, Socket, Stream, crypto, generate_certificate};
use address_guard::Network;
use std::time::{Duration, Instant};
use str0m::media::{Direction, MediaKind};
use str0m::{Event, IceConnectionState, Input, Output, Rtc};
use test_support::WAIT_TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::timeout;

async fn within<T>(work: impl Future<Output = T>) -> T {
    timeout(WAIT_TIMEOUT, work).await.expect("timed out")
}

async fn loopback_socket() -> Socket {
    Socket::advertised(UdpSocket::bind("127.0.0.1:0").await.unwrap()).unwrap()
}

/// Returns the offering peer, which hides its address, and the answering one.
async fn negotiate(allowed: &[Network]) -> (Peer, Peer) {
    let (offer, sdp) = Offer::new(Socket::bind(None, None).await.unwrap(), "web").unwrap();
    assert!(!sdp.contains("a=candidate"), "{sdp}");
    let (server, answer) = Peer::answer(&sdp, generate_certificate().unwrap(), loopback_socket().await, None).unwrap();
    (offer.guarded(allowed.into()).accept(&answer).unwrap(), server)
}

async fn connect(server_label: &str) -> (Connection, Connection) {
    let (client, server) = negotiate(&Network::LOOPBACK).await;
    (client.into_streams("web", WAIT_TIMEOUT), server.into_streams(server_label, WAIT_TIMEOUT))
}

async fn read_all(mut stream: Stream) -> Vec<u8> {
    let mut bytes = Vec::new();
    within(stream.read_to_end(&mut bytes)).await.unwrap();
    bytes
}

#[tokio::test]
async fn each_channel_is_a_stream_that_ends_after_its_last_byte() {
    let (client, server) = connect("web").await;
    let server = tokio::spawn(async move {
        while let Some(mut stream) = server.accept().await {
            tokio::spawn(async move {
                let byte = stream.read_u8().await.unwrap();
                stream.write_all(&vec![byte; usize::from(byte) * 100]).await.unwrap();
            });
        }
    });
    let mut first = within(client.accept()).await.unwrap();
    // Closed streams do not count toward the limit.
    for byte in 0..=MAX_STREAMS as u8 {
        let mut stream = client.open().await.unwrap();
        stream.write_u8(byte).await.unwrap();
        assert_eq!(read_all(stream).await, vec![byte; usize::from(byte) * 100]);
    }
    first.write_u8(255).await.unwrap();
    assert_eq!(read_all(first).await, [255; 25_500]);
    client.close().await;
    within(server).await.unwrap();
}

/// Forwards the datagrams of a loopback port, as a bidder does for a guest.
async fn forwarded_port() -> ForwardedPort {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (sender, mut outgoing) = mpsc::channel::<Datagram>(256);
    let (incoming, receiver) = mpsc::channel(256);
    let port = ForwardedPort::new(socket.local_addr().unwrap(), sender, receiver);
    tokio::spawn(async move {
        let mut buffer = [0; 1500];
        loop {
            tokio::select! {
                Some((peer, payload)) = outgoing.recv() => drop(socket.send_to(&payload, peer).await),
                Ok((length, peer)) = socket.recv_from(&mut buffer) => {
                    drop(incoming.try_send((peer, buffer[..length].to_vec())));
                }
            }
        }
    });
    port
}

#[tokio::test]
async fn both_ends_take_turns_through_a_forwarded_port() {
    let (offer, sdp) = Offer::new(Socket::bind(None, None).await.unwrap(), "ssh").unwrap();
    let socket = Socket::bind(None, None).await.unwrap();
    let port = Some(forwarded_port().await);
    let (server, answer) = Peer::answer(&sdp, generate_certificate().unwrap(), socket, port).unwrap();
    let server = server.into_streams("ssh", WAIT_TIMEOUT);
    let client = offer.guarded(Network::LOOPBACK.into()).accept(&answer).unwrap().into_streams("ssh", WAIT_TIMEOUT);
    let mut writer = within(server.accept()).await.unwrap();
    let mut reader = within(client.accept()).await.unwrap();
    for length in [40, 40, 1100, 1600, 1200, 1300, 16, 44, 5000] {
        let mut received = vec![0; length];
        within(writer.write_all(&vec![7; length])).await.unwrap();
        within(reader.read_exact(&mut received)).await.unwrap();
        assert_eq!(received, vec![7; length]);
        std::mem::swap(&mut writer, &mut reader);
    }
}

#[tokio::test]
async fn a_connection_ends_at_its_receive_limit() {
    const LIMIT: usize = 32 << 10;
    let (client, server) = negotiate(&Network::LOOPBACK).await;
    let client = client.into_streams("web", WAIT_TIMEOUT);
    let server = server.with_receive_limit(LIMIT).into_streams("web", WAIT_TIMEOUT);
    let mut stream = within(client.accept()).await.unwrap();
    stream.write_all(&[0; LIMIT]).await.unwrap();
    assert_eq!(within(server.closed()).await, "the other end has sent too much data");
}

#[tokio::test]
async fn a_guarded_answerer_sends_nothing_to_a_private_candidate() {
    let (_offer, sdp) = Offer::new(loopback_socket().await, "web").unwrap();
    let (server, _) = Peer::answer(&sdp, generate_certificate().unwrap(), loopback_socket().await, None).unwrap();
    let mut server = server.guarded(Vec::new());
    let until_refused = async {
        while server.refused_address().is_none() {
            if let Step::Idle(deadline) = server.poll().await.unwrap() {
                let packet = server.wait(deadline).await.unwrap();
                server.handle(packet).unwrap();
            }
        }
    };
    within(Box::pin(until_refused)).await;
    assert_eq!(server.refused_address(), Some([127, 0, 0, 1].into()));
}

async fn run_until_channel_opens(peer: &mut Peer) {
    loop {
        match peer.poll().await.unwrap() {
            Step::Event(event) if matches!(*event, Event::ChannelOpen(..)) => return,
            Step::Event(_) => {}
            Step::Idle(deadline) => {
                let packet = peer.wait(deadline).await.unwrap();
                peer.handle(packet).unwrap();
            }
        }
    }
}

#[tokio::test]
async fn a_connection_ends_after_about_a_minute_of_silence() {
    let (client, mut server) = negotiate(&Network::LOOPBACK).await;
    let _client = client.into_streams("web", WAIT_TIMEOUT);
    within(Box::pin(run_until_channel_opens(&mut server))).await;

    // From here on, the clock is simulated and no packet is delivered.
    let start = Instant::now();
    let mut silence = Duration::ZERO;
    loop {
        match server.rtc.poll_output().unwrap() {
            Output::Event(Event::IceConnectionStateChange(IceConnectionState::Disconnected)) => break,
            Output::Event(_) | Output::Transmit(_) => {}
            Output::Timeout(_) => {
                silence += Duration::from_millis(100);
                assert!(silence < Duration::from_secs(90), "the connection did not end");
                server.rtc.handle_input(Input::Timeout(start + silence)).unwrap();
            }
        }
    }
    assert!(silence > Duration::from_secs(45), "the connection ended after {silence:?}");
}

#[tokio::test]
async fn a_channel_with_another_label_is_closed() {
    let (client, _server) = connect("ssh").await;
    assert_eq!(read_all(within(client.open()).await.unwrap()).await, b"");
}

#[tokio::test]
async fn a_private_address_in_the_answer_must_be_allowed() {
    let (client, server) = negotiate(&[]).await;
    let _server = server.into_streams("web", WAIT_TIMEOUT);
    let error = client.into_streams("web", Duration::from_secs(1)).connected().await.unwrap_err();
    assert!(error.to_string().contains("the private address 127.0.0.1 is not allowed"), "{error}");
}

#[tokio::test]
async fn a_stun_server_adds_the_public_address_to_the_answer() {
    let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let server_address = server.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let mut request = [0; 20];
        while let Ok((_, client)) = server.recv_from(&mut request).await {
            // XOR-MAPPED-ADDRESS of 198.51.100.7:40000.
            let attribute = [0, 0x20, 0, 8, 0, 1, 0xbd, 0x52, 0xe7, 0x21, 0xc0, 0x45];
            server.send_to(&[&[1, 1, 0, 12], &request[4..], &attribute].concat(), client).await.unwrap();
        }
    });
    let (_, offer) = Offer::new(Socket::bind(None, Some(&server_address)).await.unwrap(), "terminal").unwrap();
    let socket = Socket::bind(None, Some(&server_address)).await.unwrap();
    let (_, answer) = Peer::answer(&offer, generate_certificate().unwrap(), socket, None).unwrap();
    for description in [offer, answer] {
        let candidates: Vec<_> = description.lines().filter(|line| line.starts_with("a=candidate")).collect();
        assert!(matches!(candidates[..], [only] if only.contains("198.51.100.7 40000 typ srflx")), "{description}");
    }
}

#[tokio::test]
async fn invalid_offers_are_refused_with_their_cause() {
    let mut rtc = Rtc::builder().set_crypto_provider(crypto::provider()).build(Instant::now());
    let mut changes = rtc.sdp_api();
    changes.add_media(MediaKind::Audio, Direction::SendRecv, None, None, None);
    let audio = changes.apply().unwrap().0.to_sdp_string();
    for (offer, cause) in [("v=1", "not a valid session description"), (&audio, "only a data channel")] {
        let result = Peer::answer(offer, generate_certificate().unwrap(), loopback_socket().await, None);
        assert!(result.err().unwrap().to_string().contains(cause));
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn a_stalled_reader_stops_the_writer_and_loses_nothing() {
        let (client, server) = connect("web").await;
        let (mut writer, mut reader) = (within(client.accept()).await.unwrap(), within(server.accept()).await.unwrap());
        let chunk: Vec<u8> = (0..251).cycle().take(251 * 64).collect();
        let mut sent = 0;
        while sent < 4 << 20 {
            within(writer.write_all(&chunk)).await.unwrap();
            sent += chunk.len();
        }
        while let Ok(written) = timeout(Duration::from_millis(500), writer.write(&chunk[sent % 251..])).await {
            sent += written.unwrap();
            assert!(sent < 6 << 20, "the writer was not stopped");
        }
        // The other direction needs acknowledgements, and still works.
        let mut reply = vec![0; 300_000];
        let (written, read) =
            within(async { tokio::join!(reader.write_all(&[7; 300_000]), writer.read_exact(&mut reply)) }).await;
        assert_eq!((written.unwrap(), read.unwrap()), ((), 300_000));
        drop(writer);
        assert!(read_all(reader).await.into_iter().eq((0..251).cycle().take(sent)));
    }
}
