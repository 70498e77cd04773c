//! Resolves the host names of webhooks on a bounded number of threads, which accounts share fairly.
//!
//! `getaddrinfo` blocks for as long as the tenant's name server wants and cannot be cancelled. Unbounded lookups would
//! fill tokio's blocking pool, which store reads also use.

use crate::concurrency::executor::FairExecutor;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::time::Duration;

/// Maximum number of concurrent lookups. This is half the size of tokio's default blocking pool.
const MAX_LOOKUPS: usize = 256;
const MAX_QUEUED_LOOKUPS: usize = 16_384;
/// Maximum time that a lookup is queued. It equals the longest timeout that a webhook can have.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Resolver(FairExecutor);

impl Default for Resolver {
    fn default() -> Self {
        Self(FairExecutor::new(MAX_LOOKUPS, MAX_QUEUED_LOOKUPS, QUEUE_TIMEOUT, 0))
    }
}

impl Resolver {
    pub(super) async fn resolve(&self, cluster: &str, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.parse() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        let target = (host.to_owned(), port);
        let lookup = move || target.to_socket_addrs().map(Iterator::collect);
        // The executor runs jobs with a small input inline. An input size of `usize::MAX` forces a blocking thread.
        self.0.run(cluster, usize::MAX, lookup).await.map_err(io::Error::other)?
    }
}
