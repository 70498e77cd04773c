//! The accounts that a relay follows, and its limits.

use atproto::Url;

const OFFERING_COLLECTION: &str = "com.publicdomainrelay.temp.market.offering";
const MARKET_NAMESPACES: [&str; 2] = ["com.publicdomainrelay.", "computer.socialweb."];

/// Configuration of a [`MarketRelay`](crate::MarketRelay).
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RelayOptions {
    /// The collections to follow and list in addition to those of the market.
    pub extra_collections: Vec<atproto::Nsid>,
    /// The host names of the PDSes that may be crawled, where `*.` matches all subdomains. Empty allows any.
    pub allowed_hosts: Vec<String>,
    /// The maximum number of crawled PDSes.
    pub max_hosts: usize,
    /// The maximum number of followed accounts of one PDS.
    pub max_accounts_per_host: usize,
    /// The maximum rate at which the stream of one PDS is read.
    pub host_bytes_per_second: u32,
    /// The maximum size of the events that are retained for replay.
    pub max_log_bytes: u64,
    /// The maximum number of subscribers.
    pub max_subscribers: usize,
    pub(super) scope: Scope,
}

/// The accounts whose events a relay verifies and forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// Every account. The relay replays the history of a new host, and downloads a repository after a gap.
    All,
    /// The accounts that have written a market record. A public PDS has too many others to download or replay.
    Market,
}

impl Default for RelayOptions {
    fn default() -> Self {
        Self {
            extra_collections: Vec::new(),
            allowed_hosts: Vec::new(),
            max_hosts: 100,
            max_accounts_per_host: 1000,
            host_bytes_per_second: 16 << 20,
            max_log_bytes: 256 << 20,
            max_subscribers: crate::event_log::DEFAULT_MAX_SUBSCRIBERS,
            scope: Scope::Market,
        }
    }
}

impl RelayOptions {
    pub(crate) fn for_local_network() -> Self {
        Self { scope: Scope::All, max_accounts_per_host: usize::MAX, ..Self::default() }
    }

    /// Returns the collections that a relay with [`Scope::Market`] lists.
    pub(super) fn listed_collections(&self) -> impl Iterator<Item = &str> {
        self.extra_collections.iter().map(atproto::Nsid::as_str).chain([OFFERING_COLLECTION])
    }

    pub(super) fn lists(&self, collection: &str) -> bool {
        self.scope == Scope::All || self.listed_collections().any(|listed| listed == collection)
    }

    /// Whether a write to `collection` makes the relay follow its account.
    pub(super) fn follows(&self, collection: &str) -> bool {
        self.lists(collection) || MARKET_NAMESPACES.iter().any(|namespace| collection.starts_with(namespace))
    }

    pub(super) fn allows(&self, url: &Url) -> bool {
        let host = url.host_str().unwrap_or_default();
        let matches = |pattern: &String| pattern.strip_prefix('*').map_or(pattern == host, |end| host.ends_with(end));
        self.allowed_hosts.is_empty() || self.allowed_hosts.iter().any(matches)
    }
}
