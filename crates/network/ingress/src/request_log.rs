//! Reports each HTTP request and each LoadBalancer connection of a cluster to the server's [`RequestLog`].

use crate::context::Context;
use api::requests::{CLIENT_CLOSED, LogEntry};
use controller_runtime::ObjectKey;
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use k8s_openapi::jiff::Timestamp;
use std::borrow::Cow;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

/// Receives the requests and connections of the clusters that this replica owns.
pub trait RequestLog: Debug + Send + Sync + 'static {
    /// Records one entry. It is called for every request, and must not block.
    fn record(&self, cluster: &Arc<str>, entry: LogEntry);
}

/// Records a request when it is dropped, so that a request whose client disconnects is recorded too.
pub(crate) struct RequestRecord<'a> {
    context: &'a Context,
    /// Set once the request's cluster is known.
    pending: Option<Pending>,
}

struct Pending {
    cluster: Arc<str>,
    entry: LogEntry,
    started_at: Instant,
}

impl<'a> RequestRecord<'a> {
    pub(crate) fn new(context: &'a Context) -> Self {
        Self { context, pending: None }
    }

    /// Attributes the request to the owner of its host name. A request without an owner is not recorded.
    pub(crate) fn start(&mut self, owner: Option<&Arc<str>>, peer: IpAddr, head: &Parts, host: &str) {
        let (Some(cluster), Some(_)) = (owner, &self.context.request_log) else { return };
        let client = client_address(peer, &head.headers, &self.context.options.trusted_proxies);
        let entry = LogEntry::new(Timestamp::now(), client, head.method.as_str(), host, &escape(head.uri.path()));
        self.pending = Some(Pending { cluster: cluster.clone(), entry, started_at: Instant::now() });
    }

    pub(crate) fn finish(mut self, status: StatusCode) {
        self.submit(status.as_u16());
    }

    fn submit(&mut self, status: u16) {
        let (Some(mut pending), Some(log)) = (self.pending.take(), &self.context.request_log) else { return };
        pending.entry.status = Some(status);
        pending.entry.latency_ms = Some(pending.started_at.elapsed().as_millis().try_into().unwrap_or(u64::MAX));
        log.record(&pending.cluster, pending.entry);
    }
}

impl Drop for RequestRecord<'_> {
    fn drop(&mut self) {
        self.submit(CLIENT_CLOSED);
    }
}

/// Records a connection to a port of a LoadBalancer Service.
pub(crate) fn record_connection(context: &Context, service: &ObjectKey, port: i32, peer: IpAddr) {
    if let Some(log) = &context.request_log {
        let target = format!("{}/{}:{port}", service.namespace, service.name);
        log.record(&service.cluster, LogEntry::new(Timestamp::now(), peer, "TCP", &target, ""));
    }
}

/// Follows `X-Forwarded-For` from right to left, for as long as the sender is a trusted proxy.
fn client_address(peer: IpAddr, headers: &HeaderMap, trusted_proxies: &[IpAddr]) -> IpAddr {
    if !trusted_proxies.contains(&peer) {
        return peer;
    }
    let lines = headers.get_all("x-forwarded-for").iter();
    let mut address = peer;
    for hop in lines.flat_map(|line| line.to_str().unwrap_or_default().split(',')).rev() {
        let Ok(sender) = hop.trim().parse() else { break };
        address = sender;
        if !trusted_proxies.contains(&address) {
            break;
        }
    }
    address
}

/// Percent-encodes the bytes that are not ASCII, with which a visitor could control the terminal of the log's reader.
fn escape(path: &str) -> Cow<'_, str> {
    if path.is_ascii() {
        return Cow::Borrowed(path);
    }
    let encode = |byte: u8| if byte.is_ascii() { char::from(byte).to_string() } else { format!("%{byte:02X}") };
    path.bytes().map(encode).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logged_path_has_no_control_characters() {
        assert_eq!(escape("/a%20b"), "/a%20b");
        assert_eq!(escape("/\u{9b}31m\u{202e}Y"), "/%C2%9B31m%E2%80%AEY");
    }

    #[test]
    fn only_trusted_proxies_can_name_the_client() {
        let ip = |host: u8| IpAddr::from([192, 0, 2, host]);
        let mut headers = HeaderMap::new();
        headers.insert("x-forwarded-for", "192.0.2.4, 192.0.2.3,192.0.2.2".parse().unwrap());
        assert_eq!(client_address(ip(1), &headers, &[ip(2)]), ip(1));
        assert_eq!(client_address(ip(1), &headers, &[ip(1), ip(2)]), ip(3));
        assert_eq!(client_address(ip(1), &HeaderMap::new(), &[ip(1)]), ip(1));
    }
}
