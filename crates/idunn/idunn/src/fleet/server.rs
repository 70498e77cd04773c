//! Serves the fleet documents over CultMesh, and sends their changes to subscribers.

use super::{Fleet, wire};
use crate::util::http::{ACCEPT_BACKOFF, Result};
use cultmesh::{Catalog, Change, Document, DocumentServer, Peer, Request};
use idunn_runtime::SigningKey;
use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

/// The interval at which the server looks for changes, once it has had a client.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

struct FleetCatalog<'a> {
    collect: &'a dyn Fn() -> Result<Fleet>,
    key: &'a SigningKey,
    /// The last collected payloads, by schema and key.
    payloads: BTreeMap<(String, String), Vec<u8>>,
    refreshed_at: Option<Instant>,
    changes: Vec<Change>,
}

/// Serves until the process exits. Calls `collect` for every request.
pub(crate) fn serve(socket: UdpSocket, key: &SigningKey, collect: &dyn Fn() -> Result<Fleet>) {
    let mut server = DocumentServer::new(socket);
    let mut catalog = FleetCatalog { collect, key, payloads: BTreeMap::new(), refreshed_at: None, changes: Vec::new() };
    loop {
        if let Err(error) = server.poll(&mut catalog, REFRESH_INTERVAL) {
            tracing::debug!("cannot receive an RUDP packet: {error}");
            std::thread::sleep(ACCEPT_BACKOFF);
        }
        if catalog.refreshed_at.is_some_and(|time| time.elapsed() >= REFRESH_INTERVAL) {
            // The next snapshot request reports an error to its client.
            let _ = catalog.refresh();
        }
        for change in catalog.changes.drain(..) {
            server.publish(&change);
        }
    }
}

impl FleetCatalog<'_> {
    /// Collects the documents, and queues their differences from the previous ones.
    fn refresh(&mut self) -> Result<Fleet> {
        let fleet = (self.collect)();
        self.refreshed_at = Some(Instant::now());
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
    fn snapshot(&mut self, _: Peer, request: &Request) -> std::result::Result<Vec<Document>, String> {
        let documents = self.refresh().and_then(|fleet| wire::select(fleet, request, self.key));
        documents.map_err(|error| runtime::error_chain(&*error))
    }

    fn put(&mut self, _: Peer, _: Document) -> std::result::Result<(), String> {
        Err("the fleet documents are read-only; publish a presence to Odin".to_owned())
    }
}
