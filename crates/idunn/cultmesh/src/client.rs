//! A blocking CultMesh client.

mod connection;

use crate::message::Message;
use crate::snapshot::Response;
use crate::{CATALOG_CONNECTION_ID, Change, Document, Error, MAX_MESSAGE_BYTES, Request};
use connection::Connection;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// The maximum size of the changes that wait for [`Client::next_change`].
const MAX_QUEUED_BYTES: usize = 4 * MAX_MESSAGE_BYTES;

/// One session with a server. Dropping it disconnects. After an error, drop it and connect again.
#[derive(Debug)]
pub struct Client {
    connection: Connection,
    /// Each change, with the size of its message.
    changes: VecDeque<(Change, usize)>,
    queued_bytes: usize,
}

impl Client {
    /// Connects to the document catalog at `address`.
    ///
    /// # Errors
    /// If the server does not accept the session within `timeout`.
    pub fn connect(address: SocketAddr, timeout: Duration) -> Result<Self, Error> {
        let connection = Connection::open(address, CATALOG_CONNECTION_ID, Instant::now() + timeout)?;
        Ok(Self { connection, changes: VecDeque::new(), queued_bytes: 0 })
    }

    /// Returns the documents that `request` selects.
    ///
    /// # Errors
    /// If the server rejects the request, or does not respond within `timeout`.
    pub fn snapshot(&mut self, request: &Request, timeout: Duration) -> Result<Vec<Document>, Error> {
        self.connection.send(&Message::Request(request.clone()).encode())?;
        self.wait_for_response(&request.message_id, timeout)
    }

    /// Sends an encoded snapshot request, and returns the next snapshot response in its encoded form.
    ///
    /// # Errors
    /// If the server rejects the request, or does not respond within `timeout`.
    pub fn exchange(&mut self, request: &[u8], timeout: Duration) -> Result<Vec<u8>, Error> {
        self.connection.send(request)?;
        self.next_response(Instant::now() + timeout).map(|(_, bytes)| bytes)
    }

    /// Sends a document and waits until the server acknowledges it.
    ///
    /// # Errors
    /// If the server rejects the document, or does not acknowledge it within `timeout`. Unless the error is
    /// [`Error::Rejected`], the server may have stored the document.
    pub fn put(&mut self, message_id: String, document: Document, timeout: Duration) -> Result<(), Error> {
        self.deliver(Message::Put { message_id, document }, timeout)
    }

    /// Returns the documents that `request` selects, and subscribes to their changes until the session ends.
    ///
    /// The message ID of `request` is also the subscription ID.
    ///
    /// # Errors
    /// If the server rejects the subscription, or does not respond within `timeout`.
    pub fn subscribe(&mut self, request: &Request, timeout: Duration) -> Result<Vec<Document>, Error> {
        let subscription_id = request.message_id.clone();
        let message = Message::Subscribe { subscription_id, request: request.clone(), include_snapshot: true };
        self.connection.send(&message.encode())?;
        self.wait_for_response(&request.message_id, timeout)
    }

    /// Ends a subscription. Changes that the server has already queued still arrive.
    ///
    /// # Errors
    /// If the server does not acknowledge the message within `timeout`.
    pub fn unsubscribe(&mut self, subscription_id: &str, timeout: Duration) -> Result<(), Error> {
        self.deliver(Message::Unsubscribe { subscription_id: subscription_id.to_owned() }, timeout)
    }

    /// Returns the next change of any subscription, or `None` after `timeout`.
    ///
    /// # Errors
    /// If the session has ended, or the server has been silent for 30 seconds.
    pub fn next_change(&mut self, timeout: Duration) -> Result<Option<Change>, Error> {
        let deadline = Instant::now() + timeout;
        while self.changes.is_empty() {
            self.poll(deadline)?;
            if Instant::now() >= deadline {
                break;
            }
        }
        let Some((change, size)) = self.changes.pop_front() else { return Ok(None) };
        self.queued_bytes -= size;
        Ok(Some(change))
    }

    fn deliver(&mut self, message: Message, timeout: Duration) -> Result<(), Error> {
        let deadline = Instant::now() + timeout;
        self.connection.send(&message.encode())?;
        while !self.connection.is_idle() {
            if Instant::now() >= deadline {
                return Err(Error::TimedOut);
            }
            self.poll(deadline)?;
        }
        Ok(())
    }

    fn wait_for_response(&mut self, message_id: &str, timeout: Duration) -> Result<Vec<Document>, Error> {
        let deadline = Instant::now() + timeout;
        loop {
            let (response, _) = self.next_response(deadline)?;
            if response.message_id == message_id {
                return Ok(response.documents);
            }
        }
    }

    fn next_response(&mut self, deadline: Instant) -> Result<(Response, Vec<u8>), Error> {
        while Instant::now() < deadline {
            if let Some(response) = self.poll(deadline)? {
                return Ok(response);
            }
        }
        Err(Error::TimedOut)
    }

    /// Handles at most one message. Queues a change, and returns a response with its encoded form.
    fn poll(&mut self, deadline: Instant) -> Result<Option<(Response, Vec<u8>)>, Error> {
        // Check before reading, so that no change is dropped.
        if self.queued_bytes > MAX_QUEUED_BYTES {
            return Err(Error::QueueFull);
        }
        let Some(bytes) = self.connection.poll(deadline)? else { return Ok(None) };
        match Message::decode(&bytes)? {
            Message::Response(response) => return Ok(Some((response, bytes))),
            Message::Error(reason) => return Err(Error::Rejected(reason)),
            Message::Change { change, .. } => {
                self.queued_bytes += bytes.len();
                self.changes.push_back((change, bytes.len()));
            }
            _ => {}
        }
        Ok(None)
    }
}
