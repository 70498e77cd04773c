//! Serves the fleet documents over CultMesh, and sends their changes to subscribers.

use super::{Fleet, wire};
use crate::util::http::{ACCEPT_BACKOFF, Result};
use cultmesh::{Catalog, Change, Document, DocumentServer, Peer, Request};
use idunn_runtime::SigningKey;
use runtime::{Rate, RateLimiter};
use std::collections::BTreeMap;
use std::net::{IpAddr, UdpSocket};
use std::time::{Duration, Instant};

/// The interval at which the server looks for changes, while it has a subscriber.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// The requests of a session, per second and at once. A following host sends at most 4 per second.
const SESSION_RATE: u32 = 20;
const SESSION_BURST: u32 = 100;
/// The same for an IP address. They are higher, so that one session leaves some to the other clients of its host.
const HOST_RATE: u32 = 50;
const HOST_BURST: u32 = 200;

struct FleetCatalog<'a> {
    collect: &'a dyn Fn() -> Result<Fleet>,
    key: &'a SigningKey,
    /// The last collected payloads, by schema and key.
    payloads: BTreeMap<(String, String), Vec<u8>>,
    /// The result of the last collection, if it succeeded.
    fleet: Option<Fleet>,
    refreshed_at: Instant,
    changes: Vec<Change>,
    session_limiter: RateLimiter<Peer>,
    host_limiter: RateLimiter<IpAddr>,
}

/// Serves until the process exits. Calls `collect` for every sealed response.
pub(crate) fn serve(socket: UdpSocket, key: &SigningKey, collect: &dyn Fn() -> Result<Fleet>) {
    let mut server = DocumentServer::new(socket);
    let mut catalog = FleetCatalog::new(key, collect);
    loop {
        catalog.poll(&mut server, REFRESH_INTERVAL);
    }
}

impl<'a> FleetCatalog<'a> {
    fn new(key: &'a SigningKey, collect: &'a dyn Fn() -> Result<Fleet>) -> Self {
        let rate = |per_second: u32, burst: u32| Rate::new(Duration::from_secs(1) / per_second, burst);
        Self {
            collect,
            key,
            payloads: BTreeMap::new(),
            fleet: None,
            refreshed_at: Instant::now(),
            changes: Vec::new(),
            // Only verified sessions get a bucket, and a limiter forgets the full ones.
            session_limiter: RateLimiter::new(rate(SESSION_RATE, SESSION_BURST), usize::MAX),
            host_limiter: RateLimiter::new(rate(HOST_RATE, HOST_BURST), usize::MAX),
        }
    }

    /// Handles at most one message, and publishes the changes.
    fn poll(&mut self, server: &mut DocumentServer, timeout: Duration) {
        if let Err(error) = server.poll(self, timeout) {
            tracing::debug!("cannot receive an RUDP packet: {error}");
            std::thread::sleep(ACCEPT_BACKOFF);
        }
        if server.has_subscriptions() && self.refreshed_at.elapsed() >= REFRESH_INTERVAL {
            // The next snapshot request reports an error to its client.
            let _ = self.refresh();
        }
        for change in self.changes.drain(..) {
            server.publish(&change);
        }
    }

    /// Returns the documents for a request. A sealed response confirms this host's claims, so it is never cached.
    fn documents_for(&mut self, request: &Request) -> Result<Fleet> {
        if wire::is_partial(request)
            && self.refreshed_at.elapsed() < REFRESH_INTERVAL
            && let Some(fleet) = &self.fleet
        {
            return Ok(fleet.clone());
        }
        self.refresh()
    }

    /// Collects the documents, and queues their differences from the previous ones.
    fn refresh(&mut self) -> Result<Fleet> {
        let fleet = (self.collect)();
        self.refreshed_at = Instant::now();
        self.fleet = fleet.as_ref().ok().cloned();
        let fleet = fleet?;
        let mut previous = std::mem::take(&mut self.payloads);
        for document in &fleet.documents {
            let id = (document.schema.clone(), document.key.clone());
            match previous.remove(&id) {
                Some(payload) if payload == document.payload => {}
                Some(_) => self.changes.push(Change::Updated(wire::encode(document.clone()))),
                None => self.changes.push(Change::Added(wire::encode(document.clone()))),
            }
            self.payloads.insert(id, document.payload.clone());
        }
        self.changes
            .extend(previous.into_keys().map(|(schema_id, record_key)| Change::Removed { schema_id, record_key }));
        Ok(fleet)
    }
}

impl Catalog for FleetCatalog<'_> {
    fn snapshot(&mut self, peer: Peer, request: &Request) -> std::result::Result<Vec<Document>, String> {
        let now = Instant::now();
        if !self.session_limiter.try_take(peer, 1, now) || !self.host_limiter.try_take(peer.address().ip(), 1, now) {
            return Err(format!(
                "too many requests: send at most {SESSION_RATE} per second in a session and {HOST_RATE} from a host, or \
                 subscribe to the changes"
            ));
        }
        let documents = self.documents_for(request).and_then(|fleet| wire::select(fleet, request, self.key));
        documents.map_err(|error| runtime::error_chain(&*error))
    }

    fn put(&mut self, _: Peer, _: Document) -> std::result::Result<(), String> {
        Err("the fleet documents are read-only; publish a presence to Odin".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cultmesh::{Client, Error};
    use idunn_runtime::Role;
    use std::cell::Cell;
    use std::net::SocketAddr;
    use test_support::WAIT_TIMEOUT;

    /// Serves until `client` returns. Returns the number of collections, after a refresh has fallen due.
    fn count_collections(client: fn(SocketAddr)) -> u32 {
        let directory = test_support::tempdir();
        let key = SigningKey::create(&directory.path().join("key.cc"), Role::Idunn).unwrap();
        let count = Cell::new(0);
        let collect = || -> Result<Fleet> {
            count.set(count.get() + 1);
            Ok(Fleet { node: "north".to_owned(), documents: Vec::new() })
        };
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let mut server = DocumentServer::new(socket);
        let mut catalog = FleetCatalog::new(&key, &collect);
        let thread = std::thread::spawn(move || client(address));
        while !thread.is_finished() {
            catalog.poll(&mut server, Duration::from_millis(10));
        }
        thread.join().unwrap();
        catalog.refreshed_at -= REFRESH_INTERVAL;
        catalog.poll(&mut server, Duration::ZERO);
        count.get()
    }

    #[test]
    fn each_sealed_response_is_collected_and_an_idle_server_collects_nothing() {
        let count = count_collections(|address| {
            let mut client = Client::connect(address, WAIT_TIMEOUT).unwrap();
            for id in ["a", "b", "c"] {
                client.snapshot(&Request::new(id.to_owned()), WAIT_TIMEOUT).unwrap();
            }
        });
        assert_eq!(count, 3);
    }

    #[test]
    fn a_session_over_its_rate_is_rejected_and_filtered_requests_share_a_collection() {
        let count = count_collections(|address| {
            let mut request = Request::new("id".to_owned());
            request.schema_ids = Some(Vec::new());
            let mut client = Client::connect(address, WAIT_TIMEOUT).unwrap();
            let error = (0..10 * SESSION_BURST).find_map(|_| client.snapshot(&request, WAIT_TIMEOUT).err());
            assert!(matches!(&error, Some(Error::Rejected(reason)) if reason.contains("too many")), "{error:?}");
            Client::connect(address, WAIT_TIMEOUT).unwrap().snapshot(&request, WAIT_TIMEOUT).unwrap();
        });
        assert!(count < SESSION_BURST, "{count}");
    }
}
