//! Timeouts and limits of the drivers.

use std::time::Duration;
use store::WatchOptions;

/// The settings of a store that are not part of its URL.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether to initialize a store that does not exist. If `false`, opening it fails.
    pub create: bool,
    /// Timeout of one request, including its retries.
    pub request_timeout: Duration,
    /// If there are several endpoints, how long one may take to connect or to pass a health check.
    pub failover_timeout: Duration,
    /// Interval between health checks, which also read the store's current and compacted revisions.
    pub health_interval: Duration,
    /// Maximum combined size of a key and its value. etcd also applies its own `--max-request-bytes`.
    pub max_entry_bytes: usize,
    /// Maximum size of a transaction.
    pub max_txn_bytes: usize,
    /// Maximum number of entries in one response. A longer range is read in pages, at one revision.
    pub page_entries: usize,
    /// Size of the PostgreSQL connection pool, unless the URL has `pool-size`. One more connection listens for notifications.
    pub pool_connections: usize,
    /// Limits for watches.
    pub watch: WatchOptions,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            create: true,
            request_timeout: Duration::from_secs(10),
            failover_timeout: Duration::from_secs(2),
            health_interval: Duration::from_millis(500),
            max_entry_bytes: 3 << 20,
            max_txn_bytes: 64 << 20,
            page_entries: 1000,
            pool_connections: 8,
            watch: WatchOptions::default(),
        }
    }
}
