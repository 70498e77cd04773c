//! Odin's CultMesh catalog, to which services publish their signed health reports.

use super::presence;
use crate::store::CachedFile;
use crate::util::http::{ACCEPT_BACKOFF, Result};
use cultcache::Record;
use cultmesh::{Catalog, Change, Document, DocumentServer, Peer, Request};
use idunn_runtime::{HealthReport, Name, ProcessSpec, TrustAnchor, unix_millis};
use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

const MAX_REPORT_BYTES: usize = 16 << 10;
const MAX_INSTANCES_PER_TARGET: usize = 4;
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

struct Reports {
    registry: CachedFile,
    /// The latest report of each process, in the order of arrival.
    by_target: BTreeMap<Name, Vec<HealthReport>>,
    changes: Vec<Change>,
}

/// Returns the address of the catalog, if Odin's recipe provides it.
pub(super) fn address(spec: &ProcessSpec) -> Result<Option<SocketAddr>> {
    if !spec.capabilities.iter().any(|offered| presence::is_rendezvous(offered.interface())) {
        return Ok(None);
    }
    let address = spec.route.as_ref().and_then(|route| route.stable_endpoint.strip_prefix("http://"));
    Ok(Some(address.ok_or("Odin's binding needs an HTTP route")?.parse()?))
}

/// Serves until the process exits.
pub(super) fn serve(address: SocketAddr, registry: CachedFile) {
    let mut server = DocumentServer::new(bind(address));
    let mut reports = Reports { registry, by_target: BTreeMap::new(), changes: Vec::new() };
    loop {
        if server.poll(&mut reports, POLL_TIMEOUT).is_err() {
            std::thread::sleep(ACCEPT_BACKOFF);
        }
        reports.remove_expired();
        for change in reports.changes.drain(..) {
            server.publish(&change);
        }
    }
}

/// Waits for the address, which the previous Odin process keeps until it exits.
fn bind(address: SocketAddr) -> UdpSocket {
    let mut is_reported = false;
    loop {
        match UdpSocket::bind(address) {
            Ok(socket) => return socket,
            Err(error) if !is_reported => eprintln!("waiting for UDP {address}: {error}"),
            Err(_) => {}
        }
        is_reported = true;
        std::thread::sleep(ACCEPT_BACKOFF);
    }
}

impl Reports {
    /// Checks only the service's signature, because a process may publish before the daemon has published its
    /// certificate.
    fn add(&mut self, document: &Document) -> Result<()> {
        if document.schema_id != HealthReport::SCHEMA || document.payload.len() > MAX_REPORT_BYTES {
            return Err(
                format!("this Odin stores only {} of at most {MAX_REPORT_BYTES} bytes", HealthReport::SCHEMA).into()
            );
        }
        let report: HealthReport = cultcache::decode(&document.payload)?;
        let anchor: Option<TrustAnchor> = self.registry.read()?.get(&TrustAnchor::key(&report.target))?;
        let is_signed = anchor.is_some_and(|anchor| report.is_signed_by_service(&anchor.public_key));
        if !is_signed || document.record_key != report.target.as_str() {
            return Err("the presence lacks the signature of the target in its key".into());
        }
        if !is_fresh(&report) {
            return Err("the presence is too old, or from the future".into());
        }
        let known = self.by_target.entry(report.target.clone()).or_default();
        if known.contains(&report) {
            return Ok(());
        }
        if known.iter().any(|old| old.instance == report.instance && old.sequence >= report.sequence) {
            return Err("the process has already published a later presence".into());
        }
        let stored = encode(&report);
        self.changes.push(if known.is_empty() { Change::Added(stored) } else { Change::Updated(stored) });
        known.retain(|old| old.instance != report.instance);
        if known.len() == MAX_INSTANCES_PER_TARGET {
            known.remove(0);
        }
        known.push(report);
        Ok(())
    }

    fn remove_expired(&mut self) {
        for (target, reports) in &mut self.by_target {
            reports.retain(is_fresh);
            if reports.is_empty() {
                let schema_id = HealthReport::SCHEMA.to_owned();
                self.changes.push(Change::Removed { schema_id, record_key: target.to_string() });
            }
        }
        self.by_target.retain(|_, reports| !reports.is_empty());
    }
}

impl Catalog for Reports {
    fn snapshot(&mut self, _: Peer, _: &Request) -> std::result::Result<Vec<Document>, String> {
        Ok(self.by_target.values().flatten().map(encode).collect())
    }

    fn put(&mut self, _: Peer, document: Document) -> std::result::Result<(), String> {
        self.add(&document).map_err(|error| runtime::error_chain(&*error))
    }
}

fn is_fresh(report: &HealthReport) -> bool {
    let limits = presence::limits(report);
    let now = unix_millis();
    let limit = if report.observed_at > now { limits.skew } else { limits.age };
    Duration::from_millis(now.abs_diff(report.observed_at)) <= limit
}

fn encode(report: &HealthReport) -> Document {
    let stored_at = jiff::Timestamp::from_millisecond(report.observed_at.cast_signed()).unwrap_or_default();
    Document::new(HealthReport::SCHEMA.to_owned(), report.target.to_string(), stored_at, report.bytes())
}
