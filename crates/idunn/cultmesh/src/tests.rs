//! Tests of the packets, messages and state machines, with a simulated clock and network.

use crate::inbox::MAX_QUEUED_MESSAGES;
use crate::listener::{Listener, MAX_HANDSHAKES, MAX_HANDSHAKES_PER_HOST, MAX_SESSIONS};
use crate::message::Message;
use crate::packet::{Fragment, Kind, Packet};
use crate::session::{RESEND_INTERVAL, Session, TIMEOUT};
use crate::{Error, Event, MAX_MESSAGE_BYTES, Server};
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

const ID: u32 = 7;

/// A seeded linear congruential generator.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % limit
    }
}

fn data(sequence: u32, payload: &[u8]) -> Packet {
    Packet { payload: payload.to_vec(), ..Packet::reliable(Kind::Data, ID, sequence) }
}

fn address(host: u8, port: usize) -> SocketAddr {
    ([127, 0, 0, host], port as u16).into()
}

/// Sends a `Connect`, and returns the packet that completes the handshake.
fn start_handshake(listener: &mut Listener, client: SocketAddr, sequence: u32, now: Instant) -> Packet {
    listener.receive(client, Packet::reliable(Kind::Connect, ID, sequence), now);
    let (_, accept) = listener.transmit(now).into_iter().find(|(_, packet)| packet.kind == Kind::Accept).unwrap();
    Packet { ack: accept.sequence, ..Packet::new(Kind::Ack, ID) }
}

fn connect(listener: &mut Listener, client: SocketAddr, now: Instant) {
    let ack = start_handshake(listener, client, 1, now);
    listener.receive(client, ack, now);
}

#[test]
fn messages_arrive_once_and_in_order_despite_loss_reordering_and_duplication() {
    for seed in 0..100 {
        let mut random = Random(seed);
        let mut now = Instant::now();
        let mut sessions = [Session::new(ID, 1, 900, now), Session::new(ID, 900, 1, now)];
        let pattern: Vec<u8> = (0..=250).cycle().take(50_020).collect();
        let sizes = [0, 1, 1184, 1185, 5000, 50_000];
        let messages: Vec<&[u8]> = (0..20).map(|start| &pattern[start..][..sizes[random.below(6)]]).collect();
        for message in &messages {
            sessions[0].send(message).unwrap();
            sessions[1].send(message).unwrap();
        }
        let mut received = [Vec::new(), Vec::new()];
        let mut network = Vec::new();
        while !sessions.iter().all(Session::is_flushed) {
            now += Duration::from_millis(50);
            for (side, session) in sessions.iter_mut().enumerate() {
                for packet in session.transmit(now).unwrap_or_else(|error| panic!("seed {seed}: {error}")) {
                    let copies = [0, 0, 1, 1, 1, 2][random.below(6)];
                    network.extend(vec![(1 - side, packet.encode()); copies]);
                }
            }
            for _ in 0..random.below(network.len() + 1) {
                let (side, datagram) = network.swap_remove(random.below(network.len()));
                received[side].extend(sessions[side].receive(Packet::decode(&datagram).unwrap(), now).unwrap());
            }
        }
        assert!(received[0] == messages && received[1] == messages, "seed {seed}");
    }
}

#[test]
fn packets_have_the_documented_layout_and_malformed_ones_are_dropped() {
    let fragment = Fragment { id: 4, index: 1, count: 2 };
    let packet = Packet { flags: 11, ack: 5, ack_mask: 6, fragment, ..data(258, b"hi") };
    let bytes =
        *b"CNR0\0\x03\x0b\x2a\0\0\0\x07\0\0\x01\x02\0\0\0\x05\0\0\0\x06\0\x04\0\x01\0\x02\0\0\0\x02\x06\0schemahi";
    assert_eq!(packet.encode(), bytes);
    assert_eq!(Packet::decode(&bytes), Some(packet));
    assert!((0..bytes.len()).all(|length| Packet::decode(&bytes[..length]).is_none()));
    for offset in [0, 4, 5, 7, 27, 30, 34, 36] {
        let mut damaged = bytes;
        damaged[offset] = 0xff;
        assert_eq!(Packet::decode(&damaged), None, "offset {offset}");
    }
}

#[test]
fn damaged_packets_never_cause_a_panic() {
    let mut random = Random(1);
    let now = Instant::now();
    for first in [0, u32::MAX - 4].repeat(500) {
        let mut session = Session::new(ID, 1, first, now);
        session.send(b"pending").unwrap();
        for _ in 0..20 {
            let mut bytes = data(first + random.below(5) as u32, b"payload").encode();
            bytes[random.below(36)] = [0, 1, 2, 5, 0xff][random.below(5)];
            if let Some(packet) = Packet::decode(&bytes) {
                let _ = session.receive(packet, now);
                session.transmit(now).unwrap();
            }
        }
    }
}

#[test]
fn incomplete_and_deeply_nested_messages_are_invalid() {
    let without_documents = b"\x82\xadschemaVersion\xd9\x20cultnet.snapshot_response_raw.v0\xa9messageId\xa1a";
    assert!(Message::decode(without_documents).unwrap_err().to_string().contains("documents is missing"));
    let nested = [b"\x81\xa1x".as_slice(), &[0x91; 100], b"\0"].concat();
    assert!(Message::decode(&nested).unwrap_err().to_string().contains("depth"));
}

#[test]
fn the_sender_limits_its_window_and_its_queue() {
    let now = Instant::now();
    let mut session = Session::new(ID, 0, 0, now);
    let message = vec![0; MAX_MESSAGE_BYTES + 1];
    assert!(matches!(session.send(&message), Err(Error::TooLong)));
    session.send(&message[1..]).unwrap();
    session.send(&message[1..]).unwrap();
    assert!(matches!(session.send(&message[1..]), Err(Error::QueueFull)));
    assert_eq!(session.transmit(now).unwrap().len(), 32);
    let all_but_first = Packet { ack: 32, ack_mask: u32::MAX >> 2, ..Packet::new(Kind::Ack, ID) };
    session.receive(all_but_first, now).unwrap();
    let resent = session.transmit(now + RESEND_INTERVAL).unwrap();
    assert_eq!(resent.iter().map(|packet| packet.sequence).collect::<Vec<_>>(), [1]);
    assert!(matches!(Session::new(ID, u32::MAX - 1, 0, now).send(b""), Err(Error::Closed)));
}

#[test]
fn the_receiver_limits_reordering_and_reassembly() {
    let now = Instant::now();
    let payload = vec![0; 60_000];
    let mut session = Session::new(ID, 0, 0, now);
    session.receive(data(2000, b""), now).unwrap();
    for sequence in 2..20 {
        session.receive(data(sequence, &payload), now).unwrap();
    }
    assert_eq!(session.transmit(now).unwrap()[0].ack, 5);
    assert_eq!(session.receive(data(1, &payload), now).unwrap().len(), 5);
    let error = (0..20).find_map(|index| {
        let fragment = Fragment { id: 1, index, count: 100 };
        session.receive(Packet { fragment, ..data(6 + u32::from(index), &payload) }, now).err()
    });
    assert!(matches!(error, Some(Error::TooLong)));
}

#[test]
fn numbered_acks_and_other_channels_do_not_block_delivery() {
    let now = Instant::now();
    let mut session = Session::new(ID, 0, 0, now);
    session.receive(Packet { sequence: 1, ..Packet::new(Kind::Ack, ID) }, now).unwrap();
    assert!(session.receive(Packet { channel: "media".to_owned(), ..data(2, b"x") }, now).unwrap().is_empty());
    assert_eq!(session.receive(data(3, b"y"), now).unwrap(), [b"y"]);
}

#[test]
fn pings_keep_a_session_alive_until_the_peer_is_silent() {
    let mut now = Instant::now();
    let mut sessions = [Session::new(ID, 1, 1, now), Session::new(ID, 1, 1, now)];
    for side in [0, 1].repeat(200) {
        now += RESEND_INTERVAL;
        for packet in sessions[side].transmit(now).unwrap() {
            sessions[1 - side].receive(packet, now).unwrap();
        }
    }
    assert!(matches!(sessions[0].transmit(now + TIMEOUT), Err(Error::TimedOut)));
}

#[test]
fn an_unverified_address_gets_no_session_and_no_more_bytes_than_it_sent() {
    let mut now = Instant::now();
    let mut listener = Listener::default();
    for kind in [Kind::Connect, Kind::Connect, Kind::Accept, Kind::Ack, Kind::Data, Kind::Ping, Kind::Disconnect] {
        for channel in ["", "schema", "control"] {
            let packet = Packet { channel: channel.to_owned(), ack_mask: u32::MAX, ..Packet::reliable(kind, ID, 1) };
            listener.receive(address(1, 1), packet.clone(), now);
            now += Duration::from_secs(1);
            let replied: usize = listener.transmit(now).iter().map(|(_, reply)| reply.size()).sum();
            assert!(replied <= packet.size(), "{packet:?}");
        }
    }
    assert_eq!(listener.peers().count(), 0);
    assert_eq!(listener.transmit(now + RESEND_INTERVAL), []);
}

#[test]
fn only_a_verified_handshake_replaces_a_session() {
    let now = Instant::now();
    let client = address(1, 1);
    let mut listener = Listener::default();
    connect(&mut listener, client, now);
    let old = listener.peers().next().unwrap();
    let ack = start_handshake(&mut listener, client, 50, now);
    assert_eq!(start_handshake(&mut listener, client, 50, now), ack);
    assert_eq!(listener.next_event(), None);
    // The first message completes the handshake if the acknowledgement is lost.
    listener.receive(client, Packet { ack: ack.ack, ..data(51, b"new") }, now);
    assert_eq!(listener.next_event(), Some(Event::Closed(old)));
    assert!(matches!(listener.next_event(), Some(Event::Message(_, message)) if message == b"new"));
    assert!(matches!(listener.send(old, b""), Err(Error::Closed)));
}

#[test]
fn sessions_and_handshakes_are_bounded_and_one_host_cannot_exclude_another() {
    let start = Instant::now();
    let mut listener = Listener::default();
    connect(&mut listener, address(1, 1), start);
    let now = start + RESEND_INTERVAL;
    let evicted = start_handshake(&mut listener, address(3, 1), 1, now);
    for port in 0..MAX_HANDSHAKES {
        let host = 4 + (port / MAX_HANDSHAKES_PER_HOST) as u8;
        start_handshake(&mut listener, address(host, port), 1, now);
    }
    listener.receive(address(3, 1), evicted, now);
    assert_eq!(listener.peers().count(), 1);
    for port in 0..2 * MAX_SESSIONS {
        connect(&mut listener, address(2, port), now);
    }
    assert_eq!(listener.peers().count(), MAX_SESSIONS);
    assert!(listener.peers().any(|peer| peer.address() == address(1, 1)));
    listener.transmit(now + TIMEOUT);
    assert_eq!(listener.peers().count(), 0);
}

#[test]
fn one_host_cannot_displace_the_handshake_of_another() {
    let now = Instant::now();
    let mut listener = Listener::default();
    let ack = start_handshake(&mut listener, address(1, 1), 1, now);
    for port in 0..=MAX_HANDSHAKES {
        start_handshake(&mut listener, address(2, port), 1, now);
    }
    listener.receive(address(1, 1), ack, now);
    assert_eq!(listener.peers().count(), 1);
}

#[test]
fn hosts_and_their_sessions_take_turns() {
    let now = Instant::now();
    let mut listener = Listener::default();
    let clients = [address(1, 1), address(1, 2), address(2, 1)];
    for client in clients {
        connect(&mut listener, client, now);
        for sequence in (3..600).chain([2]) {
            listener.receive(client, data(sequence, b"request"), now);
        }
    }
    for index in [0, 2, 1, 2, 0, 2] {
        assert!(matches!(listener.next_event(), Some(Event::Message(peer, _)) if peer.address() == clients[index]));
    }
}

#[test]
fn a_sessions_queue_is_bounded_and_acknowledged_only_once_it_is_handled() {
    let now = Instant::now();
    let client = address(1, 1);
    let mut listener = Listener::default();
    connect(&mut listener, client, now);
    for sequence in 2..600 {
        listener.receive(client, data(sequence, b"request"), now);
    }
    for _ in 0..MAX_QUEUED_MESSAGES {
        assert!(listener.transmit(now).iter().all(|(_, packet)| packet.ack == 0));
        let Some(Event::Message(peer, _)) = listener.next_event() else { panic!("a message is missing") };
        listener.send(peer, b"response").unwrap();
    }
    assert_eq!(listener.next_event(), None);
    let last = 1 + MAX_QUEUED_MESSAGES as u32;
    assert_eq!(listener.transmit(now).iter().map(|(_, packet)| packet.ack).max(), Some(last));

    // A message that is followed by a disconnect still arrives.
    listener.receive(client, data(last + 1, b"resent"), now);
    listener.receive(client, Packet::new(Kind::Disconnect, ID), now);
    assert!(matches!(listener.next_event(), Some(Event::Message(_, message)) if message == b"resent"));
    assert!(matches!(listener.next_event(), Some(Event::Closed(_))));
}

#[test]
fn a_server_answers_other_clients_during_a_burst() {
    let bind = || UdpSocket::bind("127.0.0.1:0").unwrap();
    let socket = bind();
    let server_address = socket.local_addr().unwrap();
    let mut server = Server::new(socket);
    let mut open = || {
        let client = bind();
        client.connect(server_address).unwrap();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        client.send(&Packet::reliable(Kind::Connect, ID, 1).encode()).unwrap();
        for _ in 0..2 {
            assert_eq!(server.poll(RESEND_INTERVAL).unwrap(), None);
        }
        let mut buffer = [0; 100];
        let length = client.recv(&mut buffer).unwrap();
        (client, Packet::decode(&buffer[..length]).unwrap().sequence)
    };
    let (busy, busy_ack) = open();
    let (other, other_ack) = open();
    for sequence in (3..50).chain([2]) {
        busy.send(&Packet { ack: busy_ack, ..data(sequence, b"burst") }.encode()).unwrap();
    }
    other.send(&Packet { ack: other_ack, ..data(2, b"other") }.encode()).unwrap();
    let is_other = |event: Option<Event>| matches!(event, Some(Event::Message(_, message)) if message == b"other");
    assert!((0..10).any(|_| is_other(server.poll(TIMEOUT).unwrap())));
}
