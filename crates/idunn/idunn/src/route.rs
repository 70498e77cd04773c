//! The route seam: which instance the stable endpoint of a service leads to.
//!
//! Every call is idempotent, and what a driver answers is what the proxy uses, not what it was told to. An error means
//! that the answer is unknown. Proxies outlive the daemon.

pub mod conformance;
pub mod firewall;
pub mod front;
pub mod nginx;

use crate::binding::Binding;
use crate::document::text::AbsolutePath;
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::io;
use std::net::SocketAddr;

/// Leads new connections to instances.
pub trait Route: Send + Sync {
    /// Whether a membership could be set. Changes nothing.
    ///
    /// # Errors
    /// [`Error::Refused`] when not, with the reason.
    fn preflight(&self, membership: &Membership) -> Result<(), Error>;

    /// Leads new connections of the route to this instance, and says whether that needed a change. When it returns, the
    /// proxy has adopted it; older connections go on until they end or the proxy's patience does.
    ///
    /// # Errors
    /// When it is not adopted, or not known to be; ask again.
    fn set(&self, membership: &Membership) -> Result<Changed, Error>;

    /// Ends the route: its endpoint takes no more connections.
    ///
    /// # Errors
    /// When it is not ended, or not known to be; ask again.
    fn withdraw(&self, route: &Name) -> Result<Changed, Error>;

    /// Where the proxy leads new connections of the route now; `None` when it takes none.
    ///
    /// # Errors
    /// When it cannot be told now, as while the proxy changes over.
    fn observe(&self, route: &Name) -> Result<Option<Membership>, Error>;

    /// Whether it is known that no client is connected any more to an instance to which the route has led.
    fn is_left(&self, _former: &Membership) -> bool {
        false
    }

    /// Every route of which something is left, whether it is served or not.
    ///
    /// # Errors
    /// When it cannot be told now.
    fn routes(&self) -> Result<Vec<Name>, Error>;

    /// Like [`Route::preflight`], with an optional virtual host.
    ///
    /// # Errors
    /// As [`Route::preflight`]. The default implementation refuses a virtual host.
    fn preflight_with(&self, membership: &Membership, host: Option<&VirtualHost>) -> Result<(), Error> {
        host.map_or_else(|| self.preflight(membership), VirtualHost::unsupported)
    }

    /// Like [`Route::set`], with an optional virtual host, which must be the same for every call about one instance.
    ///
    /// # Errors
    /// As [`Route::set`]. The default implementation refuses a virtual host.
    fn set_with(&self, membership: &Membership, host: Option<&VirtualHost>) -> Result<Changed, Error> {
        host.map_or_else(|| self.set(membership), VirtualHost::unsupported)
    }
}

/// A host name under which a route is served in addition to its stable endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VirtualHost {
    name: String,
    addresses: Vec<SocketAddr>,
    /// The certificate chain and the private key.
    tls: Option<(AbsolutePath, AbsolutePath)>,
}

impl VirtualHost {
    /// The virtual host of a binding's `route.public_url`.
    #[must_use]
    pub fn of(binding: &Binding) -> Option<Self> {
        let route = binding.route.as_ref()?;
        let (_, name, port) = route.public_url.as_ref()?.parts();
        let ips = route.public_addresses.iter().filter_map(|ip| ip.as_str().parse().ok());
        let mut addresses: Vec<_> = ips.map(|ip| SocketAddr::new(ip, port)).collect();
        if addresses.is_empty() {
            addresses.push(([0, 0, 0, 0], port).into());
        }
        Some(Self {
            name: name.to_owned(),
            addresses,
            tls: route.tls_certificate_file.clone().zip(route.tls_key_file.clone()),
        })
    }

    fn unsupported<T>(&self) -> Result<T, Error> {
        Err(Error::Refused(format!("this route driver cannot serve the host name {}", self.name)))
    }
}

/// One route and the one instance that it leads to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Membership {
    /// Names the route on this host.
    pub route: Name,
    /// Where clients connect.
    pub stable: SocketAddr,
    /// The instance that serves them.
    pub instance: Digest,
    /// Where it listens.
    pub backend: SocketAddr,
}

impl Membership {
    /// Refuses what would lead in a circle.
    fn check(&self) -> Result<(), Error> {
        if self.stable == self.backend {
            return Err(Error::Refused(format!("route {} would lead from {} to itself", self.route, self.stable)));
        }
        Ok(())
    }

    /// The stable endpoint cannot be had.
    fn taken(&self, error: &io::Error) -> Error {
        let Self { route, stable, .. } = self;
        Error::Refused(format!(
            "route {route} cannot be served at {stable}: {error}; `ss -lntup` shows who listens, and if that is this target's \
             own route as it was before, `idunn down TARGET` frees it first"
        ))
    }
}

/// Whether something had to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// It is different now.
    Yes,
    /// All was as asked already, and nothing was touched.
    No,
}

/// Why a driver did not do or tell something.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// It will not work until a person changes something.
    #[error("{0}")]
    Refused(String),
    /// It is not known or not done yet; ask again.
    #[error("route {0} {1}; ask again")]
    Unsettled(Name, String),
    /// The system failed, and may not fail next time.
    #[error("cannot {action}")]
    System {
        /// What was tried, to what.
        action: String,
        /// What the system said.
        source: io::Error,
    },
}

/// Adds what was tried to an error of the system.
trait Tried<T> {
    fn tried(self, action: impl FnOnce() -> String) -> Result<T, Error>;
}

impl<T, E: Into<io::Error>> Tried<T> for Result<T, E> {
    fn tried(self, action: impl FnOnce() -> String) -> Result<T, Error> {
        self.map_err(|source| Error::System { action: action(), source: source.into() })
    }
}
