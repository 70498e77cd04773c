//! Passes a client's requests and connections to the replica that owns a cluster.
//!
//! Several processes of a server, its *replicas*, can divide the clusters among them. Each accepts the clients of all
//! clusters. [`Upstreams`] forwards HTTP requests one at a time, so a client's connection outlasts a change of the
//! owner. [`open`] and [`accept`] forward the byte stream of any other protocol.

mod http;
mod stream;
#[cfg(any(test, feature = "test-util"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use http::{Forwarded, Outcome, Upstreams};
pub use stream::{accept, open};

use crate::tcp::Stream;
use runtime::{Shutdown, TaskSet};
use std::fmt::Debug;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long work waits for an owner. It covers a failover with the default lease duration.
pub(crate) const OWNER_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A boxed future.
pub type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Serves a stream from another replica. The second argument is the address of that replica's client.
pub type Handler = Box<dyn Fn(Box<dyn Stream>, IpAddr) -> Pending<'static, ()> + Send + Sync>;

/// The replica that owns a cluster.
#[derive(Clone, Debug)]
pub enum Location {
    /// This replica.
    Local,
    /// Another replica.
    Remote {
        /// Its address, for [`Owners::connect`].
        address: Arc<str>,
        /// Triggered when it no longer owns the cluster.
        ended: Shutdown,
    },
    /// The cluster is moving, or this replica has lost its lease.
    Unknown,
}

/// Finds the owners of clusters, and connects the replicas. Only a replica can open a stream to another one.
pub trait Owners: Debug + Send + Sync + 'static {
    /// Returns the current owner of a logical cluster, which need not exist.
    fn locate(&self, cluster: &str) -> Location;

    /// Opens a stream to a service of another replica on behalf of `client`, within a time limit.
    fn connect<'a>(
        &'a self,
        address: &'a str,
        service: &'static str,
        client: IpAddr,
    ) -> Pending<'a, io::Result<Box<dyn Stream>>>;

    /// Runs `handler` for each stream of `service`, until `tasks` shuts down. It does not cancel the running calls.
    fn serve(&self, service: &'static str, tasks: &TaskSet, handler: Handler);

    /// Whether this replica owns a logical cluster.
    fn is_local(&self, cluster: &str) -> bool {
        matches!(self.locate(cluster), Location::Local)
    }
}

/// The reason that work was not passed to an owner. The message is suitable for a client.
#[derive(Debug, PartialEq, Eq)]
pub enum Error {
    /// No owner was reached within [`OWNER_TIMEOUT`], so the work has had no effect.
    Unreachable,
    /// The owner failed after it may have received the request.
    Interrupted,
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Unreachable => "the responsible replica of the server cannot be reached; try again later",
            Self::Interrupted => "the responsible replica of the server failed; the request may have been applied",
        })
    }
}

impl std::error::Error for Error {}

/// Paces the attempts to reach an owner.
struct Attempts {
    deadline: Instant,
}

impl Attempts {
    fn start() -> Self {
        Self { deadline: Instant::now() + OWNER_TIMEOUT }
    }

    /// Runs an attempt to connect, which has no effect. Returns `None` if it fails or the owner changes meanwhile.
    async fn connect<T>(&self, ended: &Shutdown, attempt: impl Future<Output = io::Result<T>>) -> Option<T> {
        let result = ended.unless_triggered(tokio::time::timeout_at(self.deadline, attempt)).await?.ok()?;
        result.inspect_err(|error| tracing::debug!(%error, "cannot connect to a replica")).ok()
    }

    /// Waits before the next attempt.
    async fn pause(&self) -> Result<(), Error> {
        if Instant::now() >= self.deadline {
            return Err(Error::Unreachable);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
        Ok(())
    }
}
