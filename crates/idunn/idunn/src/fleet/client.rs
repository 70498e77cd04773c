//! Requests the sealed fleet documents of another daemon, over RUDP or HTTP.

use super::config::{Peer, Transport};
use super::status::HostStatus;
use super::{Summary, wire};
use crate::util::http::Result;
use crate::util::text::sanitize;
use cultcache::Record;
use idunn_runtime::{CONTENT_TYPE, Digest, PROBE_PATH, new_seed};
use std::time::Duration;
use transport::blocking::{DeadlineStream, Request};

const MAX_HTTP_RESPONSE_BYTES: u64 = 8 << 20;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Bounds of the pause between two requests.
const MIN_INTERVAL: Duration = Duration::from_millis(250);
const MAX_INTERVAL: Duration = Duration::from_secs(2);
/// A socket on a wildcard address may reply from another address of its host, and the client drops such replies.
const UDP_HINT: &str = "if the host is up, open its UDP port and pass this exact address to its `--listen`";

pub(crate) struct Client {
    peer: Peer,
    session: Option<cultmesh::Client>,
}

impl Client {
    pub(crate) fn new(peer: Peer) -> Self {
        Self { peer, session: None }
    }

    /// Returns the verified documents and the response that carried them. The error is safe to display.
    pub(crate) fn fetch(&mut self) -> std::result::Result<(Summary, Vec<u8>), String> {
        self.request().map_err(|error| {
            self.session = None;
            sanitize(&format!("{:.300}", runtime::error_chain(&*error)))
        })
    }

    /// Waits until the next request is due. A change has no seal, so it only ends the wait.
    pub(crate) fn wait_for_change(&mut self) {
        let Some(session) = &mut self.session else { return std::thread::sleep(MAX_INTERVAL) };
        match session.next_change(MAX_INTERVAL) {
            Ok(None) => return,
            Ok(Some(_)) => {}
            Err(_) => self.session = None,
        }
        std::thread::sleep(MIN_INTERVAL);
    }

    fn request(&mut self) -> Result<(Summary, Vec<u8>)> {
        let message_id = Digest::of(new_seed()?).hex();
        let request = wire::request(&message_id)?;
        let response = match self.peer.transport {
            Transport::Rudp => self.exchange(&request)?,
            Transport::Http => self.post(&request)?,
        };
        let summary = wire::parse_response(&response, &message_id, self.peer.identity)?.summary(self.peer.identity)?;
        Ok((summary, response))
    }

    fn exchange(&mut self, request: &[u8]) -> Result<Vec<u8>> {
        let session = match self.session.take() {
            Some(session) => session,
            None => self.subscribe()?,
        };
        Ok(self.session.insert(session).exchange(request, REQUEST_TIMEOUT)?)
    }

    fn subscribe(&self) -> Result<cultmesh::Client> {
        let mut session = match cultmesh::Client::connect(self.peer.address, REQUEST_TIMEOUT) {
            Err(error @ cultmesh::Error::TimedOut) => return Err(format!("{error}; {UDP_HINT}").into()),
            result => result?,
        };
        let mut subscription = cultmesh::Request::new(HostStatus::KEY.to_owned());
        subscription.schema_ids = Some(vec![HostStatus::SCHEMA.to_owned()]);
        session.subscribe(&subscription, REQUEST_TIMEOUT)?;
        Ok(session)
    }

    fn post(&self, request: &[u8]) -> Result<Vec<u8>> {
        let stream = DeadlineStream::connect(self.peer.address, REQUEST_TIMEOUT)?;
        let mut response = Request::post(self.peer.address, PROBE_PATH, CONTENT_TYPE, request)
            .send(stream, MAX_HTTP_RESPONSE_BYTES)?;
        if response.status() != Some(200) {
            return Err(format!("the response was {:?}", response.status_line.trim()).into());
        }
        Ok(response.body(MAX_HTTP_RESPONSE_BYTES)?)
    }
}
