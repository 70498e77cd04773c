//! The drivers of this host, chosen by what a plan's binding says. Each is opened when it is needed first.

use super::host::Cause;
use crate::binding::{Binding, RouteDriver, WorkloadDriver};
use crate::incarnation;
use crate::paths::Paths;
use crate::route::front::Fronts;
use crate::route::nginx::{Kind, Nginx};
use crate::route::{self, Route, front, nginx};
#[cfg(feature = "systemd")]
use crate::workload::systemd::{self, Units};
use crate::workload::{self, Observed, Workload, process};
use idunn_runtime::{AskError, Digest};
use os_linux::process::Process;
use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

/// How this host's nginx is set up.
#[derive(Clone, Debug)]
pub struct NginxOptions {
    /// Its main configuration.
    pub configuration: PathBuf,
    /// Where it says which process it is.
    pub pid_file: PathBuf,
    /// Where it writes the errors of routes.
    pub error_log: PathBuf,
}

/// All drivers.
pub struct Drivers {
    paths: Paths,
    keeper: PathBuf,
    nginx: NginxOptions,
    workloads: Mutex<BTreeMap<String, Arc<dyn Workload>>>,
    routes: Mutex<BTreeMap<PathBuf, Arc<dyn Route>>>,
}

impl Drivers {
    /// Drivers that keep what they need below these paths, and start `keeper` for what outlives the daemon.
    #[must_use]
    pub fn new(paths: Paths, keeper: PathBuf, nginx: NginxOptions) -> Self {
        Self { paths, keeper, nginx, workloads: Mutex::default(), routes: Mutex::default() }
    }

    /// What runs the processes of a plan.
    ///
    /// # Errors
    /// When it cannot be opened.
    pub fn workload(&self, binding: &Binding) -> Result<Arc<dyn Workload>, workload::Error> {
        let units = binding.workload.driver == WorkloadDriver::SystemdTransient;
        let key = if units { binding.unit_prefix().to_string() } else { String::new() };
        let mut open = self.workloads.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(driver) = open.get(&key) {
            return Ok(driver.clone());
        }
        let made = self.paths.make();
        made.map_err(|source| workload::Error::System { action: "make Idunn's directories".to_owned(), source })?;
        let driver: Arc<dyn Workload> = if units {
            self.units(&key)?
        } else {
            Arc::new(process::Processes::open(process::Options::new(self.paths.state.join("processes"), &self.keeper))?)
        };
        open.insert(key, driver.clone());
        Ok(driver)
    }

    /// A connection to a process at its own socket, where those are asked that take no traffic.
    pub(crate) fn reach(&self, binding: &Binding, instance: &Digest) -> Result<UnixStream, Cause> {
        let Observed::Running(found) = self.workload(binding)?.observe(instance)? else {
            return Err("it does not run".into());
        };
        let process = Process::open(found.id)?.ok_or("it is just ending")?;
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

    /// What serves the route of a plan, if it has one.
    ///
    /// # Errors
    /// When it cannot be opened.
    pub fn route(&self, binding: &Binding) -> Result<Option<Arc<dyn Route>>, route::Error> {
        let Some(wanted) = &binding.route else { return Ok(None) };
        let kind = match wanted.driver {
            RouteDriver::L4 => None,
            RouteDriver::NginxHttp => Some(Kind::Http),
            RouteDriver::NginxStreamTcp => Some(Kind::Stream),
        };
        let fragments = binding.route_config().and_then(|path| path.as_path().parent().map(PathBuf::from));
        let (front, fronts) = match wanted.stable_endpoint.takes_datagrams() {
            true => (front::Kind::Datagrams, "fronts-udp"),
            false => (front::Kind::Connections, "fronts"),
        };
        let key = fragments.clone().unwrap_or_else(|| fronts.into());
        let mut open = self.routes.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(driver) = open.get(&key) {
            return Ok(Some(driver.clone()));
        }
        let made = self.paths.make();
        made.map_err(|source| route::Error::System { action: "make Idunn's directories".to_owned(), source })?;
        let driver: Arc<dyn Route> = match kind.zip(fragments) {
            // The path of a socket may not be long, and no front outlives the boot.
            None => Arc::new(Fronts::open(front::Options::new(front, self.paths.runtime.join(fronts), &self.keeper))?),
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
