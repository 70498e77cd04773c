//! The latest verified status of each host that the daemon follows.
//!
//! The daemon publishes it beside the registry, for `idunn status` and Odin. A status expires by this host's clocks,
//! counted from the request that it answers.

#[cfg(test)]
mod tests;

use super::config::Peer;
use super::status::{HostStatus, ServiceStatus};
use crate::odin::{Provider, UnresolvedReason, satisfies};
use crate::util::atomic_file::volatile_file;
use crate::util::text::sanitize;
use idunn_runtime::{Dependency, DependencyKind, Name, unix_millis};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs, io};

const FILE_NAME: &str = "hosts.json";
const MAX_AGE_MILLIS: u64 = 15_000;

/// A reading of this host's clocks that other processes can compare with their own.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Timestamp {
    uptime_millis: u64,
    /// Rejects a reading from an earlier boot. A sandbox may hide the boot ID.
    unix_millis: u64,
}

impl Timestamp {
    pub(crate) fn now() -> Self {
        let uptime = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        let uptime_millis = u64::try_from(uptime.tv_sec * 1000 + uptime.tv_nsec / 1_000_000).unwrap_or_default();
        Self { uptime_millis, unix_millis: unix_millis() }
    }

    fn is_recent(self) -> bool {
        let now = Self::now();
        now.uptime_millis.checked_sub(self.uptime_millis).is_some_and(|age| age <= MAX_AGE_MILLIS)
            && now.unix_millis.abs_diff(self.unix_millis) <= MAX_AGE_MILLIS
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Hosts {
    pub(crate) by_name: BTreeMap<Name, Host>,
    /// The reason that the list of hosts is unknown or outdated.
    pub(crate) error: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Host {
    pub(crate) peer: Peer,
    pub(crate) response: Option<HostResponse>,
    /// The reason that the latest request failed.
    pub(crate) error: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct HostResponse {
    pub(crate) requested_at: Timestamp,
    pub(crate) status: HostStatus,
    /// The sealed snapshot response. Only the daemon has it.
    #[serde(skip)]
    pub(crate) sealed: Arc<Vec<u8>>,
}

impl Host {
    pub(crate) fn new(peer: Peer) -> Self {
        Self { peer, response: None, error: None }
    }

    /// Returns the host's response unless it has expired.
    pub(crate) fn fresh_response(&self, name: &Name) -> Result<&HostResponse, String> {
        self.response.as_ref().filter(|response| response.requested_at.is_recent()).ok_or_else(|| {
            let cause = self.error.as_deref().unwrap_or("no recent response");
            format!("the status of host {name} ({}) is unknown: {cause}", self.peer.address)
        })
    }

    /// Checks that the host had no claim on `target` at some time after this host's own claim.
    pub(crate) fn check_unclaimed(&self, name: &Name, target: &Name, claimed_at: Timestamp) -> Result<(), String> {
        let response = self
            .fresh_response(name)
            .map_err(|cause| format!("another host may write the state of {target}: {cause}"))?;
        if response.requested_at.uptime_millis <= claimed_at.uptime_millis {
            return Err(format!("host {name} has yet to confirm that it does not run {target}"));
        }
        if response.status.claims.contains(target) {
            return Err(format!("host {name} runs or deploys {target}"));
        }
        Ok(())
    }

    /// Whether the host had a claim on `target` at some time after this host's own claim.
    pub(crate) fn has_competing_claim(&self, target: &Name, claimed_at: Timestamp) -> bool {
        let Some(response) = &self.response else { return false };
        response.requested_at.uptime_millis > claimed_at.uptime_millis && response.status.claims.contains(target)
    }

    /// Returns the services in the last response, which may have expired.
    pub(crate) fn services(&self) -> impl Iterator<Item = &ServiceStatus> {
        self.response.iter().flat_map(|response| &response.status.services)
    }

    /// Returns the endpoint at which this host reaches a service, if that service is ready.
    fn ready_endpoint(&self, name: &Name, service: &ServiceStatus) -> Result<String, String> {
        self.fresh_response(name)?;
        let endpoint = service.stable_endpoint.as_deref().ok_or("it has no route")?;
        let (scheme, address) = endpoint.split_once("://").unwrap_or_default();
        let mut address = match address.parse::<SocketAddr>() {
            Ok(address) if ["http", "tcp", "udp", "rudp"].contains(&scheme) => address,
            _ => return Err("its endpoint is invalid".to_owned()),
        };
        if address.ip().to_canonical().is_unspecified() {
            address.set_ip(self.peer.address.ip());
        }
        if address.ip().to_canonical().is_loopback() {
            return Err(format!("{address} is a loopback address: change its `route.stable_endpoint` on host {name}"));
        }
        match &service.problem {
            Some(problem) => Err(sanitize(problem)),
            None => Ok(format!("{scheme}://{address}")),
        }
    }
}

impl Hosts {
    /// Reads the published file. A daemon that follows no host publishes none.
    pub(crate) fn read(registry_path: &Path) -> Self {
        let path = registry_path.with_file_name(FILE_NAME);
        match fs::read(&path).and_then(|bytes| serde_json::from_slice(&bytes).map_err(io::Error::from)) {
            Ok(hosts) => hosts,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::default(),
            Err(error) => Self { error: Some(format!("cannot read {}: {error}", path.display())), ..Self::default() },
        }
    }

    pub(crate) fn publish(&self, registry_path: &Path) -> io::Result<()> {
        let path = registry_path.with_file_name(FILE_NAME);
        if self.by_name.is_empty() && self.error.is_none() {
            return durable_files::remove_if_exists(&path);
        }
        volatile_file(&path).mode(0o644).write(serde_json::to_vec(self)?)
    }

    /// Counts every healthy service as ready. A daemon derives the status that it sends from this, because services in
    /// a dependency cycle across hosts would otherwise keep each other unready after an outage.
    pub(crate) fn without_dependency_problems(mut self) -> Self {
        let responses = self.by_name.values_mut().filter_map(|host| host.response.as_mut());
        for service in responses.flat_map(|response| &mut response.status.services) {
            if service.healthy {
                service.problem = None;
            }
        }
        self
    }

    /// Whether the process was started with a provider on one of these hosts.
    pub(crate) fn has_assigned_provider(&self, dependency: &Dependency) -> bool {
        let provider = dependency.provider.as_ref().map(Name::as_str).unwrap_or_default();
        self.by_name.keys().any(|name| provider.starts_with(&format!("{name}:")))
    }

    /// Returns the ready providers of a dependency, named `HOST:TARGET`.
    pub(crate) fn providers(&self, dependency: &Dependency) -> Result<Vec<Provider>, UnresolvedReason> {
        let mut reason = UnresolvedReason::NoProvider;
        if !can_cross_hosts(dependency) {
            return Err(reason);
        }
        let mut providers = Vec::new();
        for (name, host) in &self.by_name {
            if reason == UnresolvedReason::NoProvider
                && let Err(why) = host.fresh_response(name)
            {
                reason = UnresolvedReason::Outside { provider: name.clone(), why };
            }
            for service in host.services() {
                if !service.capabilities.iter().any(|offered| satisfies(offered, dependency)) {
                    continue;
                }
                // The combined name may be too long.
                let provider: Name = format!("{name}:{}", service.target).parse().unwrap_or_else(|_| name.clone());
                match host.ready_endpoint(name, service).and_then(|endpoint| check_assigned(dependency, endpoint)) {
                    Ok(endpoint) => {
                        providers.push(Provider {
                            name: provider,
                            expected: service.expected,
                            endpoint: Some(endpoint),
                        });
                    }
                    Err(why) => reason = UnresolvedReason::Outside { provider, why },
                }
            }
        }
        if providers.is_empty() { Err(reason) } else { Ok(providers) }
    }
}

/// Whether another host may provide a dependency. No host can reserve a `private` provider on another.
pub(crate) fn can_cross_hosts(dependency: &Dependency) -> bool {
    !matches!(dependency.kind, DependencyKind::Private | DependencyKind::ExternalOperatorBinding)
        && dependency.capability.as_str() != crate::odin::CAPABILITY
}

/// Rejects an endpoint other than the one that a running process uses.
fn check_assigned(dependency: &Dependency, endpoint: String) -> Result<String, String> {
    match &dependency.provider_endpoint {
        Some(assigned) if *assigned != endpoint => Err(format!(
            "it is at {endpoint}, but the dependent started with {assigned}: `idunn restart` the dependent"
        )),
        _ => Ok(endpoint),
    }
}

impl fmt::Display for Hosts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(error) = &self.error {
            writeln!(f, "{error}")?;
        }
        for (name, host) in &self.by_name {
            if let Err(reason) = host.fresh_response(name) {
                writeln!(f, "{reason}")?;
                continue;
            }
            for service in host.services() {
                write!(f, "{name}:{} (admitted): ", service.target)?;
                match service.problem.as_deref().map(sanitize) {
                    None => writeln!(f, "expected, present and ready")?,
                    Some(problem) if service.present => writeln!(f, "expected and present, not ready: {problem}")?,
                    Some(problem) => writeln!(f, "expected, not present: {problem}")?,
                }
            }
        }
        Ok(())
    }
}
