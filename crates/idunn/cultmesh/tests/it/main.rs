//! Tests of the client against a document server on the loopback interface.

#![allow(clippy::unwrap_used)]

use cultmesh::{Catalog, Change, Client, Document, DocumentServer, Error, Peer, Request};
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Treats an empty document as a removal, and rejects the key `forbidden`.
#[derive(Default)]
struct Notes {
    documents: Vec<Document>,
    change: Option<Change>,
}

impl Catalog for Notes {
    fn snapshot(&mut self, _: Peer, _: &Request) -> Result<Vec<Document>, String> {
        Ok(self.documents.clone())
    }

    fn put(&mut self, _: Peer, document: Document) -> Result<(), String> {
        if document.record_key == "forbidden" {
            return Err("the key is forbidden".to_owned());
        }
        self.documents.retain(|stored| stored.record_key != document.record_key);
        if document.payload.is_empty() {
            self.change = Some(Change::Removed { schema_id: document.schema_id, record_key: document.record_key });
        } else {
            self.documents.push(document.clone());
            self.change = Some(Change::Updated(document));
        }
        Ok(())
    }
}

fn with_server<T: Send + 'static>(test: fn(SocketAddr) -> T) -> T {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    let mut server = DocumentServer::new(socket);
    let mut notes = Notes::default();
    let thread = std::thread::spawn(move || test(address));
    while !thread.is_finished() {
        server.poll(&mut notes, Duration::from_millis(10)).unwrap();
        if let Some(change) = notes.change.take() {
            server.publish(&change);
        }
    }
    thread.join().unwrap()
}

fn connect(address: SocketAddr) -> Client {
    Client::connect(address, TIMEOUT).unwrap()
}

fn note(key: &str, size: usize) -> Document {
    Document::new("note.v1".to_owned(), key.to_owned(), jiff::Timestamp::UNIX_EPOCH, vec![7; size])
}

fn put(address: SocketAddr, key: &str, size: usize) -> Result<(), Error> {
    connect(address).put("put".to_owned(), note(key, size), TIMEOUT)
}

fn select(key: &str) -> Request {
    let mut request = Request::new(key.to_owned());
    request.record_keys = Some(vec![key.to_owned()]);
    request
}

#[test]
fn a_snapshot_is_complete_or_rejected() {
    with_server(|address| {
        put(address, "a", 600_000).unwrap();
        put(address, "b", 600_000).unwrap();
        let mut client = connect(address);
        assert!(client.snapshot(&select("b"), TIMEOUT).unwrap() == [note("b", 600_000)]);
        assert!(matches!(client.snapshot(&Request::new("all".to_owned()), TIMEOUT), Err(Error::Rejected(_))));
    });
}

#[test]
fn a_rejected_put_is_not_acknowledged() {
    for result in with_server(|address| [1, 50_000].map(|size| put(address, "forbidden", size))) {
        assert!(matches!(result, Err(Error::Rejected(reason)) if reason == "the key is forbidden"));
    }
}

#[test]
fn a_subscriber_gets_the_selected_changes_until_the_server_stops() {
    let mut client = with_server(|address| {
        put(address, "a", 1).unwrap();
        let mut client = connect(address);
        assert_eq!(client.subscribe(&select("a"), TIMEOUT).unwrap(), [note("a", 1)]);
        client.subscribe(&select("b"), TIMEOUT).unwrap();
        client.unsubscribe("b", TIMEOUT).unwrap();
        for (key, size) in [("b", 1), ("a", 2), ("a", 0)] {
            client.put(format!("{key}{size}"), note(key, size), TIMEOUT).unwrap();
        }
        assert_eq!(client.next_change(TIMEOUT).unwrap(), Some(Change::Updated(note("a", 2))));
        assert!(matches!(client.next_change(TIMEOUT), Ok(Some(Change::Removed { .. }))));
        client
    });
    assert!(matches!(client.next_change(TIMEOUT), Err(Error::Closed | Error::Io(_))));
}

#[test]
fn a_slow_subscriber_is_disconnected() {
    with_server(|address| {
        let mut client = connect(address);
        client.subscribe(&select("a"), TIMEOUT).unwrap();
        for _ in 0..3 {
            put(address, "a", 1_000_000).unwrap();
        }
        assert!(matches!(client.next_change(TIMEOUT), Err(Error::Rejected(_) | Error::Closed)));
    });
}

#[test]
fn subscriptions_are_limited_in_number_and_size() {
    with_server(|address| {
        let mut client = connect(address);
        let rejected = (0..20).find(|index| client.subscribe(&select(&index.to_string()), TIMEOUT).is_err());
        assert_eq!(rejected, Some(16));
        assert!(matches!(connect(address).subscribe(&select(&"a".repeat(20_000)), TIMEOUT), Err(Error::Rejected(_))));
    });
}
