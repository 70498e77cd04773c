//! The built-in L4 route driver. It runs one small TCP or UDP proxy process per stable endpoint.
//!
//! A running proxy never refuses a connection: a new one waits until the backend listens. Existing connections stay on
//! their backend until they close or the drain timeout expires. A proxy outlives the daemon, which reaches it through a
//! control socket in its directory.
//!
//! UDP clients also stay on their backend, because a proxy is never reloaded. nginx would drop the sessions of all
//! routes whenever one route changes.
//!
//! A stable endpoint is the fixed address that a service's clients use. A `RouteEntry` names a route, its stable
//! endpoint and its current backend. The binding is the operator's configuration of the service.

mod connections;
mod http;
mod process;
mod tcp;
mod udp;

pub use process::{PROXY_SUBCOMMAND, run_proxy};

use super::{Changed, Error, Route, RouteEntry, Serving};
use crate::system::helper;
use connections::has_connections;
use idunn_runtime::{Digest, Name};
use process::{CONTROL_SOCKET, ControlRequest, ControlResponse, Endpoint, StartRequest};
use runtime::IoContext;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

const MAX_RESPONSE_BYTES: u64 = 64 << 10;

/// The file in a proxy's directory that holds the route's name.
const ROUTE_FILE: &str = "route";

/// The limits of one proxy.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Limits {
    /// The maximum number of concurrent connections. Further ones wait in the listen backlog.
    #[serde(rename = "most_connections")]
    pub max_connections: u32,
    /// How long a new connection waits for a listening backend before it is closed.
    pub wait: Duration,
    /// How long a connection may stay on a former backend. It also closes when that instance stops, after the binding's
    /// `drain_seconds`, which can be up to a day.
    pub drain: Duration,
    /// The idle timeout of a UDP session, as in a NAT.
    pub idle: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        let [wait, drain, idle] = [30, 86_400, 120].map(Duration::from_secs);
        Self { max_connections: 4096, wait, drain, idle }
    }
}

/// The protocol that a proxy forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// Connections over TCP.
    #[serde(rename = "Connections")]
    Tcp,
    /// Datagrams over UDP.
    #[serde(rename = "Datagrams")]
    Udp,
}

/// The settings of the driver.
#[derive(Clone, Debug)]
pub struct Options {
    /// A dedicated directory for the proxies' files.
    pub state: PathBuf,
    /// Program that calls [`run_proxy`] when its first argument is [`PROXY_SUBCOMMAND`].
    pub program: PathBuf,
    /// The protocol to forward.
    pub kind: Kind,
    /// The limits for newly started proxies.
    pub limits: Limits,
    /// The timeout for starting a proxy and for control requests.
    pub timeout: Duration,
}

impl Options {
    /// Returns options with the default limits.
    pub fn new(kind: Kind, state_dir: impl Into<PathBuf>, program: impl Into<PathBuf>) -> Self {
        let timeout = Duration::from_secs(10);
        Self { state: state_dir.into(), program: program.into(), kind, limits: Limits::default(), timeout }
    }
}

/// The route driver for the built-in TCP and UDP proxy.
#[derive(Debug)]
pub struct L4ProxyDriver(Options);

impl L4ProxyDriver {
    /// Opens the driver, creating its directory if necessary.
    pub fn open(options: Options) -> Result<Self, Error> {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(&options.state);
        created.with_context(|| format!("create the proxy directory {}", options.state.display()))?;
        Ok(Self(options))
    }

    /// Returns the proxy's directory. Its name is a short hash, because the length of a socket path is limited.
    fn directory(&self, route: &Name) -> PathBuf {
        self.0.state.join(&Digest::of(route.as_str()).hex()[..16])
    }

    /// Sends a control request. Returns `None` if the proxy is not running.
    fn send(&self, route: &Name, request: &ControlRequest) -> Result<Option<ControlResponse>, Error> {
        let send = || -> io::Result<Option<ControlResponse>> {
            let mut stream = match UnixStream::connect(self.directory(route).join(CONTROL_SOCKET)) {
                Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
                    return Ok(None);
                }
                result => result?,
            };
            stream.set_read_timeout(Some(self.0.timeout))?;
            stream.set_write_timeout(Some(self.0.timeout))?;
            let mut line = serde_json::to_vec(request)?;
            line.push(b'\n');
            stream.write_all(&line)?;
            line.clear();
            BufReader::new(stream.take(MAX_RESPONSE_BYTES)).read_until(b'\n', &mut line)?;
            Ok(Some(serde_json::from_slice(&line)?))
        };
        Ok(send().with_context(|| format!("query the proxy of route {route}"))?)
    }

    /// Points a running proxy at a backend.
    fn set_backend(&self, route_entry: &RouteEntry, is_http: bool) -> Result<Option<ControlResponse>, Error> {
        if is_http {
            match self.send(&route_entry.route, &ControlRequest::SetHttpBackend(route_entry.clone())) {
                // A proxy that an earlier version started closes the connection. It can only copy bytes.
                Err(Error::System { source, .. }) if source.kind() == io::ErrorKind::UnexpectedEof => {}
                result => return result,
            }
        }
        self.send(&route_entry.route, &ControlRequest::SetBackend(route_entry.clone()))
    }

    fn start_proxy(&self, route_entry: &RouteEntry, is_http: bool) -> Result<(), Error> {
        let directory = self.directory(&route_entry.route);
        let prepare = || -> io::Result<()> {
            fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
            fs::write(directory.join(ROUTE_FILE), route_entry.route.as_str())
        };
        prepare().with_context(|| format!("use {}", directory.display()))?;
        let Options { kind, limits, .. } = self.0;
        let request = serde_json::to_vec(&StartRequest { route_entry: route_entry.clone(), kind, limits, is_http });
        let message = request.map_err(io::Error::from).and_then(|request| {
            helper::run(&self.0.program, PROXY_SUBCOMMAND, directory.as_os_str(), &request, self.0.timeout)
        });
        match message.with_context(|| format!("start the proxy of route {}", route_entry.route))? {
            message if message.is_empty() => Ok(()),
            message => Err(Error::Refused(format!("route {} is not served: {message}", route_entry.route))),
        }
    }
}

impl Route for L4ProxyDriver {
    fn preflight(&self, route_entry: &RouteEntry, serving: &Serving) -> Result<(), Error> {
        if let Some(host) = &serving.host {
            return host.unsupported();
        }
        route_entry.validate()?;
        match self.observe(&route_entry.route)? {
            Some(current) if current.listen_address == route_entry.listen_address => Ok(()),
            _ => Endpoint::bind(self.0.kind, route_entry.listen_address)
                .map(drop)
                .map_err(|error| route_entry.bind_error(&error)),
        }
    }

    fn set(&self, route_entry: &RouteEntry, serving: &Serving) -> Result<Changed, Error> {
        if let Some(host) = &serving.host {
            return host.unsupported();
        }
        route_entry.validate()?;
        match self.observe(&route_entry.route)? {
            Some(current) if current == *route_entry => return Ok(Changed::No),
            Some(current) if current.listen_address == route_entry.listen_address => {}
            Some(_) => {
                self.withdraw(&route_entry.route)?;
                self.start_proxy(route_entry, serving.is_http)?;
            }
            None => self.start_proxy(route_entry, serving.is_http)?,
        }
        // Needed even after `start_proxy`, because a concurrent caller may have started the proxy first.
        match self.set_backend(route_entry, serving.is_http)? {
            Some(ControlResponse { route_entry: Some(current) }) if current == *route_entry => Ok(Changed::Yes),
            _ => Err(Error::Unsettled(route_entry.route.clone(), "has lost its proxy".to_owned())),
        }
    }

    fn withdraw(&self, route: &Name) -> Result<Changed, Error> {
        let response = self.send(route, &ControlRequest::Withdraw)?;
        let directory = self.directory(route);
        match fs::remove_dir_all(&directory) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("remove {}", directory.display())).map_err(Error::from);
            }
            _ => {}
        }
        Ok(if response.is_some() { Changed::Yes } else { Changed::No })
    }

    fn observe(&self, route: &Name) -> Result<Option<RouteEntry>, Error> {
        Ok(self.send(route, &ControlRequest::Observe)?.and_then(|response| response.route_entry))
    }

    /// Whether all clients have left a former backend. The proxy holds one backend connection for each connected
    /// client.
    fn is_left(&self, former: &RouteEntry) -> bool {
        self.0.kind == Kind::Tcp && !has_connections(former.backend).unwrap_or(true)
    }

    fn routes(&self) -> Result<Vec<Name>, Error> {
        let list = || -> io::Result<Vec<Name>> {
            let mut routes = Vec::new();
            for entry in fs::read_dir(&self.0.state)? {
                match fs::read_to_string(entry?.path().join(ROUTE_FILE)) {
                    Ok(name) => routes.extend(name.parse::<Name>().ok()),
                    // The name is written before the proxy starts, so none is running.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                }
            }
            routes.sort();
            Ok(routes)
        };
        Ok(list().with_context(|| format!("list the proxies in {}", self.0.state.display()))?)
    }
}
