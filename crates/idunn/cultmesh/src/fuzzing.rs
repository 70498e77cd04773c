//! Runs a server's state machines without a network, for the crate `fuzz`.

use crate::listener::Listener;
use crate::message::Message;
use crate::packet::{FRAGMENTED, Fragment, Kind, Packet};
use crate::snapshot::Response;
use crate::{CATALOG_CONNECTION_ID, Change, Document, Event, Request};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The simulated time between two datagrams.
const DATAGRAM_INTERVAL: Duration = Duration::from_millis(300);

/// Returns valid inputs of [`receive`].
#[must_use]
pub fn seeds() -> Vec<Vec<Vec<u8>>> {
    let document = || Document::new("note.v1".to_owned(), "key".to_owned(), jiff::Timestamp::UNIX_EPOCH, vec![0xc0]);
    let request = || Request { schema_ids: Some(vec!["note.v1".to_owned()]), ..Request::new("id".to_owned()) };
    let messages = [
        Message::Request(request()),
        Message::Response(Response::new("id".to_owned(), vec![document()])),
        Message::Put { message_id: "id".to_owned(), document: document() },
        Message::Subscribe { subscription_id: "id".to_owned(), request: request(), include_snapshot: false },
        Message::Change {
            message_id: "id".to_owned(),
            subscription_id: "id".to_owned(),
            change: Change::Added(document()),
        },
    ];
    let control = |kind| Packet { ack: 1, ..Packet::new(kind, CATALOG_CONNECTION_ID) }.encode();
    let seed = |message: Message| {
        let message = message.encode();
        let (first, second) = message.split_at(message.len() / 2);
        let fragment = |index: u16, payload: &[u8]| {
            let mut packet = Packet::reliable(Kind::Data, CATALOG_CONNECTION_ID, 2 + u32::from(index));
            packet.flags |= FRAGMENTED;
            packet.fragment = Fragment { id: 1, index, count: 2 };
            packet.payload = payload.to_vec();
            packet.encode()
        };
        vec![
            fragment(1, second),
            control(Kind::Ping),
            fragment(0, first),
            control(Kind::Ack),
            Packet::reliable(Kind::Connect, CATALOG_CONNECTION_ID, 9).encode(),
            control(Kind::Disconnect),
            message.clone(),
        ]
    };
    messages.into_iter().map(seed).collect()
}

/// Sends each datagram to an echo server, from an established session and from an unverified address. Also decodes it
/// as a message. The session's acknowledgements count from the random sequence number of the server.
///
/// # Panics
/// If the input exposes a fault.
pub fn receive(datagrams: &[&[u8]]) {
    let client = SocketAddr::from(([127, 0, 0, 1], 1));
    let unverified = SocketAddr::from(([127, 0, 0, 2], 1));
    let mut now = Instant::now();
    let mut listener = Listener::default();
    listener.receive(client, Packet::reliable(Kind::Connect, CATALOG_CONNECTION_ID, 1), now);
    let (_, accept) = listener.transmit(now).pop().expect("a listener accepts a connection");
    listener.receive(client, Packet { ack: accept.sequence, ..Packet::new(Kind::Ack, CATALOG_CONNECTION_ID) }, now);
    for datagram in datagrams {
        check_message(datagram);
        let Some(packet) = Packet::decode(datagram) else { continue };
        assert_eq!(Packet::decode(&packet.encode()).as_ref(), Some(&packet));
        now += DATAGRAM_INTERVAL;
        // No accept has the sequence number 0, so this address stays unverified.
        listener.receive(unverified, Packet { ack: 0, ..packet.clone() }, now);
        listener.receive(client, Packet { ack: packet.ack.wrapping_add(accept.sequence), ..packet }, now);
        while let Some(event) = listener.next_event() {
            if let Event::Message(peer, message) = event {
                assert_eq!(peer.address(), client, "an unverified address has delivered a message");
                check_message(&message);
                if listener.send(peer, &message).is_err() {
                    listener.close(peer, None);
                }
            }
        }
        let mut replied_bytes = 0;
        for (address, reply) in listener.transmit(now) {
            assert_eq!(Packet::decode(&reply.encode()).as_ref(), Some(&reply));
            if address == unverified {
                replied_bytes += reply.size();
            }
        }
        assert!(replied_bytes <= datagram.len(), "an unverified address got more bytes than it sent");
    }
}

fn check_message(bytes: &[u8]) {
    if let Ok(message) = Message::decode(bytes) {
        assert_eq!(Message::decode(&message.encode()).ok(), Message::decode(bytes).ok());
    }
}
