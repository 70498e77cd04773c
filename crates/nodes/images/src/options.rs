//! Settings of the image service, which pulls container images on the host on behalf of the node VMs. It builds one
//! root file system from the layers of each image and caches it for all clusters. Nodes long-poll for the result.

use std::time::Duration;

use oci::ImageOptions;

/// Bounds on the disk space of pulled images and their layers.
#[derive(Clone, Copy, Debug)]
pub struct CacheLimits {
    /// Maximum total size of the cache.
    pub max_bytes: u64,
    /// Space that pulls leave free, because the API store and volumes share the disk.
    pub min_free_bytes: u64,
}

impl Default for CacheLimits {
    fn default() -> Self {
        Self { max_bytes: 20 << 30, min_free_bytes: 256 << 20 }
    }
}

/// Settings of an [`ImageService`](crate::ImageService).
#[derive(Clone, Debug)]
pub struct Options {
    /// Mirrors, CAs, the proxy, retries and the limits of an image.
    pub registries: ImageOptions,
    /// Hosts (`host` or `host:port`) that may have a private address, besides those named in `registries`.
    pub allowed_hosts: Vec<String>,
    /// Whether nodes pull directly from registries. Imported images still come from the host.
    pub direct: bool,
    /// Maximum number of concurrent pulls per cluster.
    pub pulls_per_cluster: usize,
    /// Maximum number of running and queued pulls per cluster.
    pub queue_per_cluster: usize,
    /// Maximum number of file systems that are built concurrently. Each cluster builds at most one at a time.
    pub builds: usize,
    /// Time limit of a pull. The next attempt resumes its downloads.
    pub pull_timeout: Duration,
    /// How long a long poll waits for a pull's status to change. It must be shorter than the agent's request timeout.
    pub poll_timeout: Duration,
    /// A pull that no node has polled for this long is cancelled, and its result is dropped.
    pub abandon_timeout: Duration,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            registries: ImageOptions::default(),
            allowed_hosts: Vec::new(),
            direct: false,
            pulls_per_cluster: 4,
            queue_per_cluster: 128,
            builds: 4,
            pull_timeout: Duration::from_secs(3600),
            poll_timeout: Duration::from_secs(15),
            abandon_timeout: Duration::from_secs(30),
        }
    }
}
