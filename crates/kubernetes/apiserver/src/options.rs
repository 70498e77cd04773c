//! Server configuration. The defaults match kube-apiserver where it has an equivalent setting.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Configuration of a [`Server`](crate::Server).
#[derive(Clone, Debug)]
pub struct Options {
    /// Additional DNS names for the serving certificate.
    pub serving_names: Vec<String>,
    /// Additional IP addresses for the serving certificate.
    pub serving_addresses: Vec<IpAddr>,
    /// How long a serving certificate is valid.
    pub serving_lifetime: Duration,
    /// How long before its expiry the serving certificate is renewed.
    pub serving_renewal: Duration,
    /// Maximum number of authenticated connections. One user gets at most a third.
    pub max_connections: usize,
    /// Maximum number of unauthenticated connections. At the limit, a new connection evicts an old one.
    pub max_unknown_connections: usize,
    /// The timeout of the TLS handshake.
    pub handshake_timeout: Duration,
    /// The timeout for receiving the request headers.
    pub header_timeout: Duration,
    /// Maximum size of the request headers.
    pub max_header_bytes: u32,
    /// Maximum size of a request body.
    pub max_body_bytes: usize,
    /// Maximum number of bytes drained from an unread request body, so that the client can receive the response.
    pub max_unwanted_bytes: usize,
    /// Maximum number of HTTP/2 streams per connection.
    pub max_concurrent_streams: u32,
    /// The interval and the timeout of HTTP/2 keep-alive pings.
    pub keep_alive: Duration,
    /// Maximum number of concurrent network requests. A watch counts only while it starts. One user gets at most a
    /// third.
    pub max_requests_in_flight: usize,
    /// Maximum number of queued network requests. One user gets at most a third.
    pub max_requests_waiting: usize,
    /// Maximum number of network requests that wait for something that a cluster's owner controls, such as a webhook.
    /// They do not count toward `max_requests_in_flight`. One user gets at most a third.
    pub max_requests_blocked: usize,
    /// The lowest concurrency to which a busy cluster is throttled while a less busy cluster is active. In addition, a
    /// cluster with several times the load of another is delayed while other clusters have this many requests in
    /// flight.
    pub min_requests_in_flight: usize,
    /// Maximum time that a request spends in the queue.
    pub max_wait: Duration,
    /// Maximum number of concurrent watches and streams from the network. One user gets at most a third.
    pub max_long_running: usize,
    /// The timeout of a request other than a watch or stream, including queueing. Clients can request a shorter one.
    pub request_timeout: Duration,
    /// How long shutdown waits for requests in progress.
    pub shutdown_grace: Duration,
    /// How long a connection caches the result of verifying its client certificate.
    pub certificate_recheck: Duration,
    /// Maximum number of clusters whose compiled RBAC rules are cached.
    pub rbac_cache_clusters: usize,
    /// How long unused RBAC rules stay cached.
    pub rbac_cache_idle: Duration,
    /// Has no effect. The cache of discovery and OpenAPI documents has a fixed capacity.
    pub document_cache_entries: usize,
    /// Bodies of at least this many bytes are compressed for clients that accept it.
    pub gzip_threshold: usize,
    /// How long an Event is retained after its last write. Zero disables expiry.
    pub event_lifetime: Duration,
    /// Maximum lifetime of a ServiceAccount token.
    pub max_token_lifetime: Duration,
    /// Lifetime of a node's certificate.
    pub node_certificate_lifetime: Duration,
    /// An `AuthenticationConfiguration` file that lists OpenID Connect issuers.
    pub authentication_config: Option<PathBuf>,
    /// How long the keys of an issuer are cached.
    pub issuer_keys_lifetime: Duration,
    /// Minimum time between fetches of an issuer's keys.
    pub issuer_keys_pause: Duration,
    /// The timeout for fetching an issuer's keys.
    pub issuer_keys_timeout: Duration,
    /// Maximum size of an issuer's discovery document or key set.
    pub max_issuer_document_bytes: usize,
    /// The audit log configuration. `None` disables auditing.
    pub audit: Option<AuditOptions>,
    /// Maximum lifetime of the credentials that [`controller_runtime::LogicalClusters`] issues: client certificates,
    /// and the single-use tokens with which nodes join a cluster.
    pub max_credential_lifetime: Duration,
}

impl Default for Options {
    fn default() -> Self {
        const HOUR: Duration = Duration::from_secs(3600);
        Self {
            serving_names: Vec::new(),
            serving_addresses: Vec::new(),
            serving_lifetime: 365 * 24 * HOUR,
            serving_renewal: 30 * 24 * HOUR,
            max_connections: 8192,
            max_unknown_connections: 1024,
            handshake_timeout: Duration::from_secs(10),
            header_timeout: Duration::from_secs(90),
            max_header_bytes: 64 * 1024,
            max_body_bytes: 3 * 1024 * 1024,
            max_unwanted_bytes: 32 * 1024 * 1024,
            max_concurrent_streams: 250,
            keep_alive: Duration::from_secs(30),
            max_requests_in_flight: 192,
            max_requests_waiting: 3072,
            max_requests_blocked: 768,
            min_requests_in_flight: std::thread::available_parallelism().map_or(1, |cpus| cpus.get().div_ceil(2)),
            max_wait: Duration::from_secs(15),
            max_long_running: 16_384,
            request_timeout: Duration::from_secs(60),
            shutdown_grace: Duration::from_secs(10),
            certificate_recheck: Duration::from_secs(60),
            rbac_cache_clusters: 256,
            rbac_cache_idle: Duration::from_secs(300),
            document_cache_entries: 128,
            gzip_threshold: 128 * 1024,
            event_lifetime: HOUR,
            max_token_lifetime: 24 * HOUR,
            node_certificate_lifetime: 24 * HOUR,
            authentication_config: None,
            issuer_keys_lifetime: HOUR,
            issuer_keys_pause: Duration::from_secs(10),
            issuer_keys_timeout: Duration::from_secs(10),
            max_issuer_document_bytes: 1 << 20,
            audit: None,
            max_credential_lifetime: 7 * 24 * HOUR,
        }
    }
}

/// Configuration of the audit log.
#[derive(Clone, Debug)]
pub struct AuditOptions {
    /// The audit policy file (`audit.k8s.io/v1`).
    pub policy: PathBuf,
    /// The log file. Each event is one line of JSON.
    pub log: PathBuf,
    /// The size at which the log file is rotated.
    pub max_bytes: u64,
    /// Maximum number of rotated files to keep.
    pub max_backups: usize,
    /// Maximum total size of the events queued for writing.
    pub queue_bytes: usize,
    /// How long a request waits for space in the queue. After this timeout, its event is dropped and an error is
    /// logged.
    pub patience: Duration,
}

impl AuditOptions {
    /// Creates options with the default limits.
    pub fn new(policy: PathBuf, log: PathBuf) -> Self {
        Self {
            policy,
            log,
            max_bytes: 100 << 20,
            max_backups: 10,
            queue_bytes: 16 << 20,
            patience: Duration::from_secs(5),
        }
    }
}
