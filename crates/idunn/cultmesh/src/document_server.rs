//! Serves snapshots, puts and subscriptions.

use crate::message::Message;
use crate::snapshot::Response;
use crate::{Change, Document, Event, Peer, Request, Server};
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::UdpSocket;
use std::time::Duration;

const MAX_SUBSCRIPTIONS_PER_SESSION: usize = 16;
/// The maximum size of a snapshot request or a subscription, which limits the size of its filters.
const MAX_REQUEST_BYTES: usize = 16 << 10;

/// The documents of a [`DocumentServer`]. The server sends the text of an error to the client and ends its session.
pub trait Catalog {
    /// Returns the current documents. The server omits those that `request` does not select.
    ///
    /// # Errors
    /// If the documents are unavailable.
    fn snapshot(&mut self, peer: Peer, request: &Request) -> Result<Vec<Document>, String>;

    /// Verifies and stores a document. To notify subscribers, call [`DocumentServer::publish`] afterwards.
    ///
    /// # Errors
    /// If the catalog rejects the document.
    fn put(&mut self, peer: Peer, document: Document) -> Result<(), String>;
}

/// A blocking CultMesh server. Dropping it disconnects its clients.
#[derive(Debug)]
pub struct DocumentServer {
    server: Server,
    /// The filters of each peer, by subscription ID.
    subscriptions: HashMap<Peer, BTreeMap<String, Request>>,
    changes_sent: u64,
}

impl DocumentServer {
    /// Creates a server on a bound, blocking socket.
    #[must_use]
    pub fn new(socket: UdpSocket) -> Self {
        Self { server: Server::new(socket), subscriptions: HashMap::new(), changes_sent: 0 }
    }

    /// Handles at most one message, for which it waits up to `timeout`. The next call sends the reply.
    ///
    /// # Errors
    /// If the socket cannot be read. A client cannot cause an error.
    pub fn poll(&mut self, catalog: &mut impl Catalog, timeout: Duration) -> io::Result<()> {
        match self.server.poll(timeout)? {
            Some(Event::Message(peer, bytes)) => {
                if let Err(reason) = self.handle(catalog, peer, &bytes) {
                    self.server.reject(peer, &reason);
                }
            }
            Some(Event::Closed(peer)) => _ = self.subscriptions.remove(&peer),
            None => {}
        }
        Ok(())
    }

    /// Queues a change for each subscription that selects it.
    ///
    /// The server disconnects a subscriber whose queue is full, so a live subscription never misses a change.
    pub fn publish(&mut self, change: &Change) {
        for (peer, subscriptions) in &self.subscriptions {
            for (id, _) in subscriptions.iter().filter(|(_, request)| change.is_selected_by(request)) {
                self.changes_sent += 1;
                let message_id = format!("change:{}", self.changes_sent);
                let message = Message::Change { message_id, subscription_id: id.clone(), change: change.clone() };
                if let Err(error) = self.server.send(*peer, &message.encode()) {
                    self.server.reject(*peer, &error.to_string());
                }
            }
        }
    }

    /// Whether a client has a subscription, and therefore needs [`publish`](Self::publish).
    #[must_use]
    pub fn has_subscriptions(&self) -> bool {
        self.subscriptions.values().any(|subscriptions| !subscriptions.is_empty())
    }

    fn handle(&mut self, catalog: &mut impl Catalog, peer: Peer, bytes: &[u8]) -> Result<(), String> {
        match Message::decode(bytes).map_err(|error| error.to_string())? {
            Message::Request(_) | Message::Subscribe { .. } if bytes.len() > MAX_REQUEST_BYTES => {
                Err(format!("the request has more than {MAX_REQUEST_BYTES} bytes; use shorter filters"))
            }
            Message::Request(request) => self.respond(peer, &request, catalog.snapshot(peer, &request)?),
            Message::Put { document, .. } => catalog.put(peer, document),
            Message::Subscribe { subscription_id, request, include_snapshot } => {
                // Always ask the catalog, because it may reject this peer.
                let documents = catalog.snapshot(peer, &request)?;
                if include_snapshot {
                    self.respond(peer, &request, documents)?;
                }
                let subscriptions = self.subscriptions.entry(peer).or_default();
                subscriptions.insert(subscription_id, request);
                if subscriptions.len() > MAX_SUBSCRIPTIONS_PER_SESSION {
                    return Err(format!("a session can have at most {MAX_SUBSCRIPTIONS_PER_SESSION} subscriptions"));
                }
                Ok(())
            }
            Message::Unsubscribe { subscription_id } => {
                if let Some(subscriptions) = self.subscriptions.get_mut(&peer) {
                    subscriptions.remove(&subscription_id);
                }
                Ok(())
            }
            message if message.is_hello() => Ok(()),
            _ => Err("this server supports only version 0 of snapshot requests, raw puts and subscriptions".to_owned()),
        }
    }

    fn respond(&mut self, peer: Peer, request: &Request, mut documents: Vec<Document>) -> Result<(), String> {
        documents.retain(|document| request.selects(&document.schema_id, &document.record_key));
        let response = Message::Response(Response::new(request.message_id.clone(), documents));
        self.server.send(peer, &response.encode()).map_err(|error| error.to_string())
    }
}
