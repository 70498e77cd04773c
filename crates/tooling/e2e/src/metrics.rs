//! Reads the `/metrics` of a server or a bidder.

use crate::Kubectl;
use anyhow::Result;

/// The series of the link connections at a replica's own endpoint.
pub const OWN_CONNECTIONS: &str = r#"socialweb_link_connections{endpoint="replica"}"#;
/// The series of the streams on those connections.
pub const OWN_STREAMS: &str = r#"socialweb_link_streams{endpoint="replica"}"#;
/// The series of the link connections at the server's ticket.
pub const TICKET_CONNECTIONS: &str = r#"socialweb_link_connections{endpoint="server"}"#;

/// Returns all series in the text format.
pub fn scrape(kubectl: &Kubectl) -> Result<String> {
    kubectl.output(&["get", "--raw", "/metrics"])
}

/// Finds a series, given with its labels, in the output of [`scrape`].
pub fn value_of(metrics: &str, series: &str) -> Option<f64> {
    metrics.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}
