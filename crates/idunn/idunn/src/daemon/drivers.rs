//! Selects the workload and route drivers for a binding (the operator's configuration of a service). Each driver is
//! opened on first use.
//!
//! A workload driver runs processes, directly or through systemd. A route driver forwards client traffic to them,
//! through nginx or the built-in proxy. `helper_path` is the path of the helper executable `idunn-keeper`.

use super::shared::BoxError;
use crate::build::BuiltRelease;
use crate::config::binding::{Binding, RouteDriver, WorkloadDriver};
use crate::release::instance;
use crate::route::l4::L4ProxyDriver;
use crate::route::nginx::{Kind, Nginx};
use crate::route::{self, Route, l4, nginx};
use crate::state::access::Access;
use crate::system::paths::Paths;
use crate::workload::standalone::Standalone;
use crate::workload::supervisor::control;
use crate::workload::supervisor::report::Report;
#[cfg(feature = "systemd")]
use crate::workload::systemd::{self, SystemdDriver};
use crate::workload::{self, Observed, Workload, process};
use idunn_runtime::{Digest, ProbeError};
use os_linux::process::Process;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;

// The directories of the built-in proxies' control sockets, below the runtime directory.
const TCP_PROXY_DIRECTORY: &str = "fronts";
const UDP_PROXY_DIRECTORY: &str = "fronts-udp";

/// The host's nginx setup.
#[derive(Clone, Debug)]
pub(crate) struct NginxOptions {
    /// The main configuration file.
    pub configuration: PathBuf,
    /// The PID file.
    pub pid_file: PathBuf,
    /// The file to which nginx logs route errors.
    pub error_log: PathBuf,
}

/// A cache of open drivers.
pub(crate) struct Drivers {
    paths: Paths,
    helper_path: PathBuf,
    nginx: NginxOptions,
    /// Keyed by systemd unit prefix. The process driver has the empty key.
    workloads: Mutex<BTreeMap<String, Arc<dyn Workload>>>,
    /// Keyed by the directory in which the driver keeps its routes.
    routes: Mutex<BTreeMap<PathBuf, Arc<dyn Route>>>,
}

impl Drivers {
    /// Creates an empty cache. The drivers store their files under `paths` and start helpers with `helper_path`.
    pub(crate) fn new(paths: Paths, helper_path: PathBuf, nginx: NginxOptions) -> Self {
        Self { paths, helper_path, nginx, workloads: Mutex::default(), routes: Mutex::default() }
    }

    pub(crate) fn paths(&self) -> &Paths {
        &self.paths
    }

    /// Returns the workload driver of a binding.
    pub(crate) fn workload(&self, binding: &Binding) -> Result<Arc<dyn Workload>, workload::Error> {
        let uses_systemd = binding.workload.driver == WorkloadDriver::SystemdTransient;
        let key = if uses_systemd { binding.unit_prefix().to_string() } else { String::new() };
        let mut open_drivers = self.workloads.lock();
        if let Some(driver) = open_drivers.get(&key) {
            return Ok(driver.clone());
        }
        let created = self.paths.create_directories();
        created
            .map_err(|source| workload::Error::System { action: "create Idunn's directories".to_owned(), source })?;
        let driver: Arc<dyn Workload> = if uses_systemd {
            self.open_systemd(&key)?
        } else {
            Arc::new(process::ProcessDriver::open(process::Options::new(
                self.paths.state.join("processes"),
                &self.helper_path,
            ))?)
        };
        open_drivers.insert(key, driver.clone());
        Ok(driver)
    }

    /// Starts a temporary sandbox of a `[program]` for one command.
    pub(crate) fn standalone(&self, built: &BuiltRelease, state_access: Access) -> io::Result<Standalone> {
        let driver = self.workload(built.plan.binding()).map_err(io::Error::other)?;
        Standalone::start(&self.paths, driver, &self.helper_path, built, state_access)
    }

    /// Returns the report of the supervisor of a `[program]`.
    pub(crate) fn report(&self, built: &BuiltRelease, instance: &Digest) -> io::Result<Report> {
        control::report(&*self.workload(built.plan.binding()).map_err(io::Error::other)?, instance)
    }

    /// Connects to the Unix socket on which a process without a route answers health probes.
    pub(crate) fn connect_probe_socket(&self, binding: &Binding, instance: &Digest) -> Result<UnixStream, BoxError> {
        let Observed::Running(running) = self.workload(binding)?.observe(instance)? else {
            return Err("the process is not running".into());
        };
        let process = Process::open(running.id)?.ok_or("the process is exiting")?;
        let connection_error = |source| ProbeError::Connection { endpoint: "its socket".to_owned(), source };
        Ok(process.connect(&instance::probe_socket(instance)).map_err(connection_error)?)
    }

    #[cfg(feature = "systemd")]
    fn open_systemd(&self, prefix: &str) -> Result<Arc<dyn Workload>, workload::Error> {
        let options = systemd::Options {
            secrets: self.paths.runtime.join("secrets"),
            unit_prefix: prefix.to_owned(),
            ..systemd::Options::new(self.paths.state.join("units").join(prefix))
        };
        Ok(Arc::new(SystemdDriver::open(options)?))
    }

    #[cfg(not(feature = "systemd"))]
    fn open_systemd(&self, _prefix: &str) -> Result<Arc<dyn Workload>, workload::Error> {
        Err(workload::Error::Refused("this Idunn was built without the driver `systemd-transient`".to_owned()))
    }

    /// Returns the route driver of a binding, if it has a route.
    pub(crate) fn route(&self, binding: &Binding) -> Result<Option<Arc<dyn Route>>, route::Error> {
        let Some(route_config) = &binding.route else { return Ok(None) };
        let nginx_kind = match route_config.driver {
            RouteDriver::L4 | RouteDriver::NginxStreamUdp => None,
            RouteDriver::NginxHttp => Some(Kind::Http),
            RouteDriver::NginxStreamTcp => Some(Kind::Stream),
        };
        let fragment_dir = binding.route_config().and_then(|path| path.as_path().parent().map(PathBuf::from));
        let (protocol, directory) = match route_config.stable_endpoint.is_udp() {
            true => (l4::Kind::Udp, UDP_PROXY_DIRECTORY),
            false => (l4::Kind::Tcp, TCP_PROXY_DIRECTORY),
        };
        let key = fragment_dir.clone().unwrap_or_else(|| directory.into());
        let mut open_drivers = self.routes.lock();
        if let Some(driver) = open_drivers.get(&key) {
            return Ok(Some(driver.clone()));
        }
        let created = self.paths.create_directories();
        created.map_err(|source| route::Error::System { action: "create Idunn's directories".to_owned(), source })?;
        let driver: Arc<dyn Route> = match nginx_kind.zip(fragment_dir) {
            // Use the runtime directory: socket paths must be short, and proxies do not survive a reboot.
            None => Arc::new(L4ProxyDriver::open(l4::Options::new(
                protocol,
                self.paths.runtime.join(directory),
                &self.helper_path,
            ))?),
            Some((nginx_kind, fragment_dir)) => {
                let state_dir =
                    self.paths.state.join("nginx").join(&idunn_runtime::Digest::of(path_bytes(&key)).hex()[..16]);
                Arc::new(Nginx::open(nginx::Options {
                    configuration: self.nginx.configuration.clone(),
                    pid_file: self.nginx.pid_file.clone(),
                    error_log: self.nginx.error_log.clone(),
                    fragments: fragment_dir,
                    ..nginx::Options::debian(nginx_kind, state_dir)
                })?)
            }
        };
        open_drivers.insert(key, driver.clone());
        Ok(Some(driver))
    }
}

fn path_bytes(path: &std::path::Path) -> &[u8] {
    path.as_os_str().as_encoded_bytes()
}
