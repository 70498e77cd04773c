//! Selects the workload and route drivers for a binding. Each driver is opened on first use.

use super::host::BoxError;
use crate::config::binding::{Binding, RouteDriver, WorkloadDriver};
use crate::release::incarnation;
use crate::route::l4::L4ProxyDriver;
use crate::route::nginx::{Kind, Nginx};
use crate::route::{self, Route, l4, nginx};
use crate::system::paths::Paths;
#[cfg(feature = "systemd")]
use crate::workload::systemd::{self, Units};
use crate::workload::{self, Observed, Workload, process};
use idunn_runtime::{AskError, Digest};
use os_linux::process::Process;
use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

/// The host's nginx setup.
#[derive(Clone, Debug)]
pub struct NginxOptions {
    /// The main configuration file.
    pub configuration: PathBuf,
    /// The PID file.
    pub pid_file: PathBuf,
    /// The file to which nginx logs route errors.
    pub error_log: PathBuf,
}

/// The registry of open drivers.
pub struct Drivers {
    paths: Paths,
    keeper: PathBuf,
    nginx: NginxOptions,
    workloads: Mutex<BTreeMap<String, Arc<dyn Workload>>>,
    routes: Mutex<BTreeMap<PathBuf, Arc<dyn Route>>>,
}

impl Drivers {
    /// Creates an empty registry. The drivers store their files under `paths` and start helpers with `keeper`.
    #[must_use]
    pub fn new(paths: Paths, keeper: PathBuf, nginx: NginxOptions) -> Self {
        Self { paths, keeper, nginx, workloads: Mutex::default(), routes: Mutex::default() }
    }

    /// Returns the workload driver of a binding.
    ///
    /// # Errors
    /// Fails if the driver cannot be opened.
    pub fn workload(&self, binding: &Binding) -> Result<Arc<dyn Workload>, workload::Error> {
        let units = binding.workload.driver == WorkloadDriver::SystemdTransient;
        let key = if units { binding.unit_prefix().to_string() } else { String::new() };
        let mut open = self.workloads.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(driver) = open.get(&key) {
            return Ok(driver.clone());
        }
        let created = self.paths.make();
        created
            .map_err(|source| workload::Error::System { action: "create Idunn's directories".to_owned(), source })?;
        let driver: Arc<dyn Workload> = if units {
            self.units(&key)?
        } else {
            Arc::new(process::Processes::open(process::Options::new(self.paths.state.join("processes"), &self.keeper))?)
        };
        open.insert(key, driver.clone());
        Ok(driver)
    }

    /// Connects to the presence socket of an instance without a route.
    pub(crate) fn reach(&self, binding: &Binding, instance: &Digest) -> Result<UnixStream, BoxError> {
        let Observed::Running(found) = self.workload(binding)?.observe(instance)? else {
            return Err("the process is not running".into());
        };
        let process = Process::open(found.id)?.ok_or("the process is exiting")?;
        let failed = |source| AskError::Connection { endpoint: "its socket".to_owned(), source };
        Ok(process.connect(&incarnation::socket(instance)).map_err(failed)?)
    }

    #[cfg(feature = "systemd")]
    fn units(&self, prefix: &str) -> Result<Arc<dyn Workload>, workload::Error> {
        let options = systemd::Options {
            secrets: self.paths.runtime.join("secrets"),
            unit_prefix: prefix.to_owned(),
            ..systemd::Options::new(self.paths.state.join("units").join(prefix))
        };
        Ok(Arc::new(Units::open(options)?))
    }

    #[cfg(not(feature = "systemd"))]
    fn units(&self, _prefix: &str) -> Result<Arc<dyn Workload>, workload::Error> {
        Err(workload::Error::Refused("this Idunn was built without the driver `systemd-transient`".to_owned()))
    }

    /// Returns the route driver of a binding, if it has a route.
    ///
    /// # Errors
    /// Fails if the driver cannot be opened.
    pub fn route(&self, binding: &Binding) -> Result<Option<Arc<dyn Route>>, route::Error> {
        let Some(wanted) = &binding.route else { return Ok(None) };
        let kind = match wanted.driver {
            RouteDriver::L4 => None,
            RouteDriver::NginxHttp => Some(Kind::Http),
            RouteDriver::NginxStreamTcp => Some(Kind::Stream),
        };
        let fragments = binding.route_config().and_then(|path| path.as_path().parent().map(PathBuf::from));
        let (protocol, directory) = match wanted.stable_endpoint.takes_datagrams() {
            true => (l4::Kind::Datagrams, "fronts-udp"),
            false => (l4::Kind::Connections, "fronts"),
        };
        let key = fragments.clone().unwrap_or_else(|| directory.into());
        let mut open = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(driver) = open.get(&key) {
            return Ok(Some(driver.clone()));
        }
        let created = self.paths.make();
        created.map_err(|source| route::Error::System { action: "create Idunn's directories".to_owned(), source })?;
        let driver: Arc<dyn Route> = match kind.zip(fragments) {
            // Use the runtime directory: socket paths must be short, and proxies do not survive a reboot.
            None => Arc::new(L4ProxyDriver::open(l4::Options::new(
                protocol,
                self.paths.runtime.join(directory),
                &self.keeper,
            ))?),
            Some((kind, fragments)) => {
                let state = self.paths.state.join("nginx").join(&idunn_runtime::Digest::of(key_text(&key)).hex()[..16]);
                Arc::new(Nginx::open(nginx::Options {
                    configuration: self.nginx.configuration.clone(),
                    pid_file: self.nginx.pid_file.clone(),
                    error_log: self.nginx.error_log.clone(),
                    fragments,
                    ..nginx::Options::debian(kind, state)
                })?)
            }
        };
        open.insert(key, driver.clone());
        Ok(Some(driver))
    }
}

fn key_text(path: &std::path::Path) -> &[u8] {
    path.as_os_str().as_encoded_bytes()
}
