//! Collects the fleet documents of this host, and follows those of the hosts in `fleet.toml`.

use super::shared::{BoxError, Daemon};
use crate::fleet::client::Client;
use crate::fleet::config::{Config, Peer};
use crate::fleet::hosts::{Host, HostResponse, Hosts, Timestamp};
use crate::fleet::status::HostStatus;
use crate::fleet::{DesiredTarget, Fleet, server};
use crate::odin::Prober;
use idunn_runtime::{Name, ProcessSpec};
use std::collections::{BTreeMap, BTreeSet};
use std::net::UdpSocket;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

const CONFIG_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The RUDP server has one thread, which a hung service must not keep in probes.
const PROBE_TTL: Duration = Duration::from_secs(5);

impl Daemon {
    pub(super) fn fleet_config(&self) -> Result<Config, String> {
        Config::read(&self.options.paths, self.signing_key.id())
    }

    /// Collects the documents that describe this host to others. Never cache them: see [`super::claims`].
    pub(super) fn fleet(&self, prober: &Prober) -> Result<Fleet, BoxError> {
        let loaded = self.bindings.all()?;
        let listing = self.state_store.targets()?;
        // An invalid binding, or one for another host, cannot be deployed here.
        let deployable = loaded.bindings.iter().filter(|binding| loaded.of(&binding.target).is_ok());
        let desired = deployable.map(|binding| {
            let is_down = listing.records.values().any(|state| state.target == binding.target && state.is_down());
            DesiredTarget::new(binding, !is_down)
        });
        let desired: Vec<DesiredTarget> = desired.collect();
        let published = self.registry_file.read()?;
        let fleet = Fleet::new(self.options.node.clone(), &desired, &published)?;
        if !listing.unreadable.is_empty() {
            // The claims are unknown.
            return Ok(fleet);
        }
        let hosts = self.hosts.lock().clone();
        let claimed = listing.records.values().filter(|state| self.has_claim(state));
        let mut claims: BTreeSet<Name> = claimed.map(|state| state.target.clone()).collect();
        // A writer keeps running if the store loses its record.
        for spec in published.list::<ProcessSpec>().records.into_values() {
            if spec.needs_write_lease && !listing.records.values().any(|state| state.target == spec.target) {
                claims.insert(spec.target);
            }
        }
        let status = HostStatus {
            claims,
            follows: hosts.by_name.values().map(|host| host.peer.identity).collect(),
            services: self.registry()?.with_hosts(hosts.without_dependency_problems()).service_statuses(prober),
        };
        fleet.with_status(&status)
    }

    /// Applies `fleet.toml` to the list of hosts, and returns whether that changed. An invalid file keeps the list.
    fn reload_hosts(&self) -> bool {
        let config = self.fleet_config();
        let mut hosts = self.hosts.lock();
        let error = config.as_ref().err().cloned();
        let mut has_changed = hosts.error != error;
        hosts.error = error;
        let Ok(config) = config else { return has_changed };
        let old_count = hosts.by_name.len();
        hosts.by_name.retain(|name, host| config.hosts.get(name) == Some(&host.peer));
        has_changed |= hosts.by_name.len() != old_count || config.hosts.len() != old_count;
        for (name, peer) in config.hosts {
            hosts.by_name.entry(name).or_insert_with(|| Host::new(peer));
        }
        has_changed
    }

    /// Requests a host's documents until its entry in `fleet.toml` changes.
    fn follow_host(&self, name: &Name, peer: Peer) {
        let mut client = Client::new(peer);
        loop {
            let result = request_status(&mut client);
            let mut hosts = self.hosts.lock();
            let Some(host) = hosts.by_name.get_mut(name).filter(|host| host.peer == peer) else { return };
            match result {
                Ok(response) => {
                    host.response = Some(response);
                    host.error = None;
                }
                Err(error) => {
                    if host.error.is_none() {
                        tracing::warn!("cannot follow host {name}: {error}");
                    }
                    host.error = Some(error);
                }
            }
            self.publish_hosts(&hosts);
            drop(hosts);
            self.wake_deployments();
            client.wait_for_change();
        }
    }

    /// The caller holds the lock of `hosts`, so the file has one writer.
    fn publish_hosts(&self, hosts: &Hosts) {
        if let Err(error) = hosts.publish(&self.options.paths.registry()) {
            tracing::warn!("cannot publish the status of other hosts: {error}");
        }
    }

    /// Wakes the deployments that may be waiting for another host.
    fn wake_deployments(&self) {
        // `watch_store` reports an unreadable store.
        let Ok(listing) = self.state_store.targets() else { return };
        let signals = self.target_signals.lock();
        for state in listing.records.values() {
            if state.deployment.as_ref().is_some_and(|deployment| !deployment.has_taken_over())
                && let Some(signal) = signals.get(&state.target)
            {
                signal.wake();
            }
        }
    }
}

fn request_status(client: &mut Client) -> Result<HostResponse, String> {
    let requested_at = Timestamp::now();
    let (summary, sealed) = client.fetch()?;
    let status = summary.status.ok_or("it reports no status: upgrade Idunn there, or run `idunn doctor` there")?;
    Ok(HostResponse { requested_at, status, sealed: Arc::new(sealed) })
}

/// Serves the fleet documents over RUDP until the daemon exits.
pub(super) fn serve(daemon: &Daemon, socket: UdpSocket) {
    let prober = Prober::new(PROBE_TTL);
    server::serve(socket, &daemon.signing_key, &|| daemon.fleet(&prober));
}

/// Keeps a thread running for each host in `fleet.toml`, until the daemon exits.
pub(super) fn follow_hosts(daemon: &Arc<Daemon>) {
    let mut threads: BTreeMap<Name, JoinHandle<()>> = BTreeMap::new();
    // Remove the previous daemon's file.
    daemon.publish_hosts(&daemon.hosts.lock());
    loop {
        let has_changed = daemon.reload_hosts();
        let hosts = daemon.hosts.lock();
        if has_changed {
            daemon.publish_hosts(&hosts);
        }
        threads.retain(|_, thread| !thread.is_finished());
        for (name, host) in &hosts.by_name {
            threads.entry(name.clone()).or_insert_with(|| {
                let daemon = daemon.clone();
                let name = name.clone();
                let peer = host.peer;
                std::thread::spawn(move || daemon.follow_host(&name, peer))
            });
        }
        drop(hosts);
        std::thread::sleep(CONFIG_POLL_INTERVAL);
    }
}
