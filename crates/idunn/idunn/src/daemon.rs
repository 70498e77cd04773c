//! The daemon. One thread per target observes the host, asks `idunn-promotion` for the next step, and performs it.
//!
//! The daemon keeps no essential state in memory, so it can be killed at any time. Services and proxies keep running,
//! and the next daemon adopts them.

mod drivers;
mod effects;
mod failpoints;
mod handover;
mod host;
mod live;
mod metrics;
mod migrate;
mod observe;
mod odin;
mod pager;
mod projection;
mod reuse;
mod schedule;
mod signal;
mod target;

pub use drivers::{Drivers, NginxOptions};
pub use host::now;
pub use live::{LiveStatus, Waiting};

use crate::store::{Control, StoreError};
use crate::system::paths::Paths;
use host::Host;
use idunn_promotion::State;
use idunn_runtime::Name;
use signal::Signal;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use target::Target;

/// The daemon's settings and limits.
#[derive(Clone, Debug)]
pub struct Options {
    /// The base directories.
    pub paths: Paths,
    /// The name of this host in bindings.
    pub node: String,
    /// The path of `idunn-keeper`.
    pub keeper: PathBuf,
    /// The host's nginx setup.
    pub nginx: NginxOptions,
    /// The address of the health and metrics endpoints, if enabled.
    pub listen: Option<SocketAddr>,
    /// The interval for polling for operator requests.
    pub notice: Duration,
    /// The interval for rechecking idle targets.
    pub look_again: Duration,
    /// The time between SIGTERM and SIGKILL when stopping a process.
    pub stop_grace: Duration,
    /// The maximum number of concurrent builds.
    pub builds_at_once: usize,
    /// The maximum number of queued builds.
    pub builds_waiting: usize,
    /// The maximum size of an external input.
    pub most_input_bytes: u64,
    /// The number of build logs to keep.
    pub retain_logs: usize,
    /// The number of past transactions and incidents to keep.
    pub retain_history: usize,
}

/// An error from starting the daemon.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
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
pub fn serve(options: Options) -> Result<Infallible, ServeError> {
    let Paths { state, runtime, .. } = options.paths.clone();
    options.paths.make()?;
    let live = runtime.join("live");
    let created = fs::DirBuilder::new().recursive(true).mode(0o755).create(&live);
    created.map_err(|source| ServeError::Directory { path: live, source })?;
    let control = Control::new(&state);
    let _claim = control.claim().map_err(ServeError::Claimed)?;
    if let Some(recovery) = control.recover()? {
        let fallback = if recovery.restored_previous { "its previous version" } else { "an empty store" };
        tracing::error!("{} is corrupt; continuing with {fallback}", recovery.set_aside.display());
    }
    let listener = match options.listen {
        Some(address) => Some(TcpListener::bind(address).map_err(|source| ServeError::Listen { address, source })?),
        None => None,
    };
    let host = Arc::new(Host::open(options, control)?);
    if let Some(listener) = listener {
        let host = host.clone();
        std::thread::spawn(move || metrics::run(&host, &listener));
    }
    let relaying = host.clone();
    std::thread::spawn(move || relaying.relay_for_odin());
    let notifying = host.clone();
    std::thread::spawn(move || pager::run(&notifying));
    tracing::info!(state = %state.display(), "serving");
    watch(&host)
}

/// Polls the store, spawns a thread for each new target, and wakes a thread when its target's record changes.
fn watch(host: &Arc<Host>) -> ! {
    let (mut targets, mut last, mut last_errors) = (BTreeMap::new(), None, Vec::new());
    loop {
        let mut errors = Vec::new();
        match host.control.snapshot() {
            Ok(now) if last.as_ref().is_some_and(|last| Arc::ptr_eq(last, &now)) => errors.clone_from(&last_errors),
            Ok(now) => {
                let listing = now.list::<State>();
                errors.extend(
                    listing
                        .unreadable
                        .iter()
                        .map(|item| format!("{}; its target is not managed", runtime::error_chain(item))),
                );
                errors.extend(
                    listing.records.values().filter_map(|state| wake_or_spawn(host, &mut targets, state).err()),
                );
                last = Some(now);
            }
            Err(error) => errors.push(runtime::error_chain(&error)),
        }
        if errors != last_errors {
            errors.iter().for_each(|item| tracing::error!("{item}"));
            last_errors = errors;
        }
        std::thread::sleep(host.options.notice);
    }
}

fn wake_or_spawn(host: &Arc<Host>, targets: &mut BTreeMap<Name, Arc<Signal>>, state: &State) -> Result<(), String> {
    if let Some(signal) = targets.get(&state.target) {
        signal.wake_for(state.revision);
        return Ok(());
    }
    let spawn = || -> io::Result<Arc<Signal>> {
        if let Err(error) = host.mark_state(state) {
            tracing::warn!(target = %state.target, "cannot write the state generation marker: {}", runtime::error_chain(&*error));
        }
        let signal = Arc::new(Signal::new()?);
        let target = Target::new(host.clone(), state.target.clone(), signal.clone());
        std::thread::Builder::new().name("target".to_owned()).spawn(move || target.run())?;
        Ok(signal)
    };
    let signal = spawn().map_err(|error| format!("cannot start the thread for {}: {error}", state.target))?;
    targets.insert(state.target.clone(), signal);
    Ok(())
}
