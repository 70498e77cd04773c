//! Route drivers, which forward a service's stable endpoint to one of its instances.
//!
//! Every call is idempotent. A driver reports the proxy's actual state, not the requested one, and an error means that
//! the state is unknown. Proxies outlive the daemon.
//!
//! The stable endpoint is the fixed address that clients use, and an instance is one process of the service on a
//! private port. The operator configures both in the service's binding file.

pub(crate) mod certificates;
pub mod conformance;
pub mod firewall;
pub mod l4;
pub mod nginx;
mod serving;

pub use serving::Serving;

use crate::config::binding::Binding;
use idunn_runtime::{Digest, Name};
use runtime::IoError;
use serde::{Deserialize, Serialize};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// Controls the proxy that forwards new connections to instances.
pub trait Route: Send + Sync {
    /// Checks that [`Route::set`] could succeed, without changing anything.
    ///
    /// # Errors
    /// Returns [`Error::Refused`] with the reason if it could not.
    fn preflight(&self, route_entry: &RouteEntry, serving: &Serving) -> Result<(), Error>;

    /// Forwards new connections to this instance. Returns once the proxy has applied the change. Existing connections
    /// continue until they close or the proxy's drain timeout expires.
    ///
    /// # Errors
    /// Fails if the change is not confirmed. The caller should retry.
    fn set(&self, route_entry: &RouteEntry, serving: &Serving) -> Result<Changed, Error>;

    /// Removes the route, so that its endpoint accepts no more connections.
    ///
    /// # Errors
    /// Fails if the removal is not confirmed. The caller should retry.
    fn withdraw(&self, route: &Name) -> Result<Changed, Error>;

    /// Returns the route's current backend, or `None` if the proxy does not serve the route.
    ///
    /// # Errors
    /// Fails if the state is unknown, for example during a reload.
    fn observe(&self, route: &Name) -> Result<Option<RouteEntry>, Error>;

    /// Whether a former backend is known to have no client connections left.
    fn is_left(&self, former: &RouteEntry) -> bool;

    /// Lists all routes, including inactive ones that still have files.
    fn routes(&self) -> Result<Vec<Name>, Error>;

    /// Makes the proxy read its certificates again. The default implementation, for a proxy without TLS, does nothing.
    ///
    /// # Errors
    /// Fails if the proxy cannot be told. The caller should retry.
    fn reload_certificates(&self) -> Result<(), Error> {
        Ok(())
    }
}

/// A host name under which a route is served in addition to its stable endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VirtualHost {
    name: String,
    addresses: Vec<SocketAddr>,
    /// The certificate chain and the private key.
    tls: Option<(PathBuf, PathBuf)>,
}

impl VirtualHost {
    /// The virtual host of a binding's `route.public_url`.
    pub(crate) fn of(binding: &Binding) -> Option<Self> {
        let route = binding.route.as_ref()?;
        let (_, name, port) = route.public_url.as_ref()?.parts();
        let ips = route.public_addresses.iter().filter_map(|ip| ip.as_str().parse().ok());
        let mut addresses: Vec<_> = ips.map(|ip| SocketAddr::new(ip, port)).collect();
        if addresses.is_empty() {
            addresses.push(([0, 0, 0, 0], port).into());
        }
        let tls_files = route.tls_certificate_file.as_ref().zip(route.tls_key_file.as_ref());
        Some(Self {
            name: name.to_owned(),
            addresses,
            tls: tls_files.map(|(certificate, key)| (certificate.as_path().to_owned(), key.as_path().to_owned())),
        })
    }

    fn unsupported<T>(&self) -> Result<T, Error> {
        Err(Error::Refused(format!("this route driver cannot serve the host name {}", self.name)))
    }
}

/// A route and the instance that it forwards to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RouteEntry {
    /// The name of the route on this host.
    pub route: Name,
    /// The address that clients connect to.
    #[serde(rename = "stable")]
    pub listen_address: SocketAddr,
    /// The instance that serves them.
    pub instance: Digest,
    /// The instance's private address.
    pub backend: SocketAddr,
}

impl RouteEntry {
    /// Rejects a route that forwards to itself.
    fn validate(&self) -> Result<(), Error> {
        if self.listen_address == self.backend {
            return Err(Error::Refused(format!(
                "route {} would forward {} to itself",
                self.route, self.listen_address
            )));
        }
        Ok(())
    }

    /// Builds the error for a stable endpoint that cannot be bound.
    fn bind_error(&self, error: &io::Error) -> Error {
        let Self { route, listen_address: stable, .. } = self;
        Error::Refused(format!(
            "route {route} cannot be served at {stable}: {error}; `ss -lntup` shows the listener. If it is this \
             target's previous route, run `idunn down TARGET` first"
        ))
    }
}

/// Whether an idempotent call changed anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// The call made a change.
    Yes,
    /// The state was already as requested.
    No,
}

/// An error from a route driver.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A permanent error that the operator must fix.
    #[error("{0}")]
    Refused(String),
    /// The proxy is in transition. The caller should retry.
    #[error("route {0} {1}; try again")]
    Unsettled(Name, String),
    /// A system call failed. A retry may succeed.
    #[error("cannot {action}")]
    System {
        /// The operation that failed.
        action: String,
        /// The underlying error.
        source: io::Error,
    },
}

impl From<IoError> for Error {
    fn from(error: IoError) -> Self {
        Self::System { action: error.action, source: error.source }
    }
}
