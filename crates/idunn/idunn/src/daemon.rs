//! The daemon. One thread per target observes the host, asks `idunn-promotion` for the next step, and performs it.
//!
//! The daemon keeps no essential state in memory, so it can be killed at any time. Services and proxies keep running,
//! and the next daemon adopts them.
//!
//! A target is one service or static site, and `idunn-promotion` is the state machine that decides how to deploy and
//! restart it. The CLI submits requests by updating the target's `TargetState` in the `StateStore`. Other threads serve
//! metrics, monitor running services, send incident notifications, and relay the probes of Odin, the discovery service.

mod backup_command;
mod backups;
mod claims;
mod configuration;
mod cultlib;
mod delegation;
mod disk_space;
mod drivers;
mod effects;
mod failpoints;
mod features;
mod fleet;
mod handover;
mod live;
mod metrics;
mod migrate;
mod monitor;
mod notifier;
mod observe;
mod odin;
mod outcomes;
mod providers;
mod registry;
mod reports;
mod reuse;
mod schedule;
mod shared;
mod signal;
mod snapshots;
mod supervision;
mod target;
mod web;
mod webhook;

pub(crate) use drivers::Drivers;
pub(crate) use drivers::NginxOptions;
pub(crate) use features::supports_apply;
pub(crate) use live::LiveStatus;
pub(crate) use live::Waiting;
pub(crate) use outcomes::may_have_changed_database;
pub(crate) use shared::lease_file;
pub(crate) use shared::now;

use crate::store::{StateStore, StoreError};
use crate::system::paths::Paths;
use idunn_promotion::TargetState;
use shared::Daemon;
use signal::Signal;
use std::convert::Infallible;
use std::fs;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use target::Reconciler;

/// The daemon's settings and limits.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The base directories.
    pub paths: Paths,
    /// The name of this host in the targets' configuration files.
    pub node: String,
    /// The path of `idunn-keeper`, the helper executable that monitors services and proxies their traffic.
    pub keeper: PathBuf,
    /// The host's nginx setup.
    pub nginx: NginxOptions,
    /// The address of the health and metrics endpoints, if enabled.
    pub listen: Option<SocketAddr>,
    /// The interval for polling for operator requests.
    pub notice: Duration,
    /// The interval for rechecking idle targets.
    pub resync_interval: Duration,
    /// The time between SIGTERM and SIGKILL when stopping a process.
    pub stop_grace: Duration,
    /// The maximum number of concurrent builds.
    pub max_concurrent_builds: usize,
    /// The maximum number of queued builds.
    pub max_queued_builds: usize,
    /// The maximum size of a file that is downloaded for a build.
    pub max_input_bytes: u64,
    /// The number of build logs to keep.
    pub retain_logs: usize,
    /// The number of past deployments, restarts and incidents to keep.
    pub retain_history: usize,
}

/// An error from starting the daemon.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    /// Another daemon holds the lock.
    #[error("another daemon serves these targets")]
    Claimed(#[source] cultcache::LockError),
    /// A directory cannot be used.
    #[error("cannot use {path}")]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The store cannot be opened.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The daemon's signing key cannot be loaded or created.
    #[error("cannot load the daemon's signing key")]
    Key(#[from] idunn_runtime::KeyFileError),
    /// The metrics address cannot be bound.
    #[error("cannot listen at {address}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The underlying error.
        source: io::Error,
    },
    /// Another system call failed.
    #[error("cannot start")]
    System(#[from] io::Error),
}

/// Runs the daemon until the process is killed. No graceful shutdown is needed, because the next daemon resumes any
/// unfinished work.
///
/// # Errors
/// Fails if the daemon cannot start.
pub(crate) fn serve(options: Options) -> Result<Infallible, ServeError> {
    let Paths { state: state_dir, runtime: runtime_dir, .. } = options.paths.clone();
    options.paths.create_directories()?;
    let status_dir = runtime_dir.join("live");
    let created = fs::DirBuilder::new().recursive(true).mode(0o755).create(&status_dir);
    created.map_err(|source| ServeError::Directory { path: status_dir, source })?;
    // This precedes the daemon's lock, so that a starting daemon is not taken for an earlier release.
    let apply_lock = features::announce_apply(&options.paths);
    if let Err(error) = &apply_lock {
        tracing::warn!("`idunn apply` will be refused: cannot lock a file in {}: {error}", runtime_dir.display());
    }
    let state_store = StateStore::new(&state_dir);
    let _daemon_lock = state_store.lock_for_daemon().map_err(ServeError::Claimed)?;
    if let Some(recovery) = state_store.recover()? {
        let fallback = if recovery.restored_previous { "its previous version" } else { "an empty store" };
        tracing::error!("{} is corrupt; continuing with {fallback}", recovery.set_aside.display());
    }
    let listener = match options.listen {
        Some(address) => Some(TcpListener::bind(address).map_err(|source| ServeError::Listen { address, source })?),
        None => None,
    };
    let daemon = Arc::new(Daemon::open(options, state_store)?);
    if let Err(error) = daemon.adopt_rollbacks() {
        tracing::warn!("cannot record the earlier rollbacks: {}", runtime::error_chain(&*error));
    }
    if let Some(listener) = listener {
        let address = listener.local_addr()?;
        match UdpSocket::bind(address) {
            Ok(socket) => {
                let daemon = daemon.clone();
                std::thread::spawn(move || fleet::serve(&daemon, socket));
            }
            Err(error) => {
                tracing::error!("other hosts cannot follow this one over RUDP: cannot bind UDP {address}: {error}")
            }
        }
        let daemon = daemon.clone();
        std::thread::spawn(move || metrics::run(&daemon, &listener));
    }
    let follower_daemon = daemon.clone();
    std::thread::spawn(move || fleet::follow_hosts(&follower_daemon));
    let relay_daemon = daemon.clone();
    std::thread::spawn(move || relay_daemon.relay_for_odin());
    let notifier_daemon = daemon.clone();
    std::thread::spawn(move || notifier::run(&notifier_daemon));
    match delegation::listen(&daemon) {
        Ok(listener) => {
            let daemon = daemon.clone();
            std::thread::spawn(move || delegation::run(&daemon, &listener));
        }
        Err(error) => tracing::warn!("the users in `deploy.users` cannot reach the daemon: {error}"),
    }
    let disk_daemon = daemon.clone();
    std::thread::spawn(move || disk_space::run(&disk_daemon));
    let monitor_daemon = daemon.clone();
    std::thread::spawn(move || monitor::run(&monitor_daemon));
    tracing::info!(state = %state_dir.display(), "serving");
    watch_store(&daemon)
}

/// Polls the store, spawns a thread for each new target, and wakes a thread when its target's record changes.
fn watch_store(daemon: &Arc<Daemon>) -> ! {
    let mut last_snapshot = None;
    let mut last_errors = Vec::new();
    loop {
        let mut errors = Vec::new();
        match daemon.state_store.snapshot() {
            // The store is unchanged, and so are its errors.
            Ok(snapshot)
                if last_snapshot.as_ref().is_some_and(|last_snapshot| Arc::ptr_eq(last_snapshot, &snapshot)) =>
            {
                errors.clone_from(&last_errors)
            }
            Ok(snapshot) => {
                let listing = snapshot.list::<TargetState>();
                errors.extend(
                    listing
                        .unreadable
                        .iter()
                        .map(|error| format!("{}; its target is not managed", runtime::error_chain(error))),
                );
                errors.extend(listing.records.values().filter_map(|state| wake_or_spawn(daemon, state).err()));
                last_snapshot = Some(snapshot);
            }
            Err(error) => errors.push(runtime::error_chain(&error)),
        }
        if errors != last_errors {
            errors.iter().for_each(|error| tracing::error!("{error}"));
            last_errors = errors;
        }
        let poll_interval = daemon.options.notice;
        std::thread::sleep(poll_interval);
    }
}

fn wake_or_spawn(daemon: &Arc<Daemon>, state: &TargetState) -> Result<(), String> {
    let mut signals = daemon.target_signals.lock();
    if let Some(signal) = signals.get(&state.target) {
        signal.wake_if_outdated(state.revision);
        return Ok(());
    }
    let spawn = || -> io::Result<Arc<Signal>> {
        if let Err(error) = daemon.ensure_generation_marker(state) {
            tracing::warn!(target = %state.target, "cannot write the state generation marker: {}", runtime::error_chain(&*error));
        }
        let signal = Arc::new(Signal::new()?);
        let target = Reconciler::new(daemon.clone(), state.target.clone(), signal.clone());
        std::thread::Builder::new().name("target".to_owned()).spawn(move || target.run())?;
        Ok(signal)
    };
    let signal = spawn().map_err(|error| format!("cannot start the thread for {}: {error}", state.target))?;
    signals.insert(state.target.clone(), signal);
    Ok(())
}
