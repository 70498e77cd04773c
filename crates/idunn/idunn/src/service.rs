//! The daemon: one thread for each target that observes, asks the pure core, does one thing and records it.
//!
//! Everything it needs to know is in files and in the world, so it may end or be killed at any moment. Services and
//! proxies go on without it, and the next daemon takes them over as they are.

mod act;
mod crash;
mod drivers;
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
pub use live::{Now, Waiting};

use crate::paths::Paths;
use crate::store::{Control, StoreError};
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

/// How the daemon works, and its bounds.
#[derive(Clone, Debug)]
pub struct Options {
    /// Where its files are.
    pub paths: Paths,
    /// What this host is called in bindings.
    pub node: String,
    /// The program that stays when the daemon is restarted.
    pub keeper: PathBuf,
    /// How this host's nginx is set up.
    pub nginx: NginxOptions,
    /// Where it tells health and metrics, if it does.
    pub listen: Option<SocketAddr>,
    /// Within this, an operator's order is noticed.
    pub notice: Duration,
    /// After this, each target is looked at though nothing happened.
    pub look_again: Duration,
    /// How long a process may take to end before it is killed.
    pub stop_grace: Duration,
    /// How many builds go on at once.
    pub builds_at_once: usize,
    /// How many more may wait.
    pub builds_waiting: usize,
    /// How long a fetched input may be, in bytes.
    pub most_input_bytes: u64,
    /// How many logs of builds are kept.
    pub retain_logs: usize,
    /// How many transactions and incidents are remembered.
    pub retain_history: usize,
}

/// Why the daemon does not run.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// There is one already.
    #[error("another daemon serves these targets")]
    Claimed(#[source] cultcache::LockError),
    /// A directory cannot be used.
    #[error("cannot use {path}")]
    Directory {
        /// Which.
        path: PathBuf,
        /// Why not.
        source: io::Error,
    },
    /// Its records cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Its own key cannot be used.
    #[error("cannot use the key that activations are signed with")]
    Key(#[from] idunn_runtime::KeyFileError),
    /// The address for metrics is taken.
    #[error("cannot listen at {address}")]
    Listen {
        /// Where.
        address: SocketAddr,
        /// Why not.
        source: io::Error,
    },
    /// The system refused something that every daemon needs.
    #[error("cannot start")]
    System(#[from] io::Error),
}

/// Serves all targets until this process is ended, by whatever signal: there is nothing to finish. Services go on then,
/// and the next daemon takes up whatever was just being done.
///
/// # Errors
/// When it cannot begin.
pub fn serve(options: Options) -> Result<Infallible, ServeError> {
    let Paths { state, runtime, .. } = options.paths.clone();
    options.paths.make()?;
    let live = runtime.join("live");
    let made = fs::DirBuilder::new().recursive(true).mode(0o755).create(&live);
    made.map_err(|source| ServeError::Directory { path: live, source })?;
    let control = Control::new(&state);
    let _claim = control.claim().map_err(ServeError::Claimed)?;
    if let Some(recovery) = control.recover()? {
        let instead = if recovery.restored_previous { "the generation before it" } else { "nothing" };
        tracing::error!("{} cannot be understood; {instead} is in its place", recovery.set_aside.display());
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
    let telling = host.clone();
    std::thread::spawn(move || pager::run(&telling));
    tracing::info!(state = %state.display(), "serving");
    watch(&host)
}

/// Gives each target its thread, and wakes it when somebody else changed its state.
fn watch(host: &Arc<Host>) -> ! {
    let (mut targets, mut last, mut trouble) = (BTreeMap::new(), None, Vec::new());
    loop {
        let mut found = Vec::new();
        match host.control.snapshot() {
            Ok(now) if last.as_ref().is_some_and(|last| Arc::ptr_eq(last, &now)) => found.clone_from(&trouble),
            Ok(now) => {
                let listing = now.list::<State>();
                found.extend(
                    listing
                        .unreadable
                        .iter()
                        .map(|one| format!("{}; its target stays as it is", runtime::error_chain(one))),
                );
                found.extend(listing.records.values().filter_map(|state| attend(host, &mut targets, state).err()));
                last = Some(now);
            }
            Err(error) => found.push(runtime::error_chain(&error)),
        }
        if found != trouble {
            found.iter().for_each(|one| tracing::error!("{one}"));
            trouble = found;
        }
        std::thread::sleep(host.options.notice);
    }
}

fn attend(host: &Arc<Host>, targets: &mut BTreeMap<Name, Arc<Signal>>, state: &State) -> Result<(), String> {
    if let Some(signal) = targets.get(&state.target) {
        signal.wake_for(state.revision);
        return Ok(());
    }
    let begin = || -> io::Result<Arc<Signal>> {
        if let Err(error) = host.mark_state(state) {
            tracing::warn!(target = %state.target, "its state gets no mark: {}", runtime::error_chain(&*error));
        }
        let signal = Arc::new(Signal::new()?);
        let target = Target::new(host.clone(), state.target.clone(), signal.clone());
        std::thread::Builder::new().name("target".to_owned()).spawn(move || target.run())?;
        Ok(signal)
    };
    let signal = begin().map_err(|error| format!("{} is not attended to: {error}", state.target))?;
    targets.insert(state.target.clone(), signal);
    Ok(())
}
