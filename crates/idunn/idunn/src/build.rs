//! Builds: from a binding to a sealed release, a few at a time, beside everything else.

mod work;

use crate::binding::Binding;
use crate::cgroup::Cgroups;
use crate::command::Cancel;
use crate::document::Document;
use crate::input::Inputs;
use crate::plan::Plan;
use crate::release::{self, Manifest};
use crate::runner::log::Log;
use crate::source::{Facts, Sources};
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Where builds work, and how much.
#[derive(Clone, Debug)]
pub struct Options {
    /// Workspaces: one directory for each transaction. Whoever steps run as must be able to pass through its parents.
    pub workspaces: PathBuf,
    /// Logs: one file for each transaction.
    pub logs: PathBuf,
    /// How many logs are kept.
    pub retain_logs: usize,
    /// The repositories.
    pub sources: Sources,
    /// The external inputs.
    pub inputs: Inputs,
    /// Where steps get control groups; without, each process is limited by itself.
    pub cgroups: Option<Cgroups>,
    /// How many builds go on at once.
    pub at_once: usize,
    /// How many more may wait for their turn.
    pub waiting: usize,
}

/// A release that was made, with everything that it was made from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Built {
    /// What was admitted.
    pub plan: Plan,
    /// The source.
    pub facts: Facts,
    /// The release's id.
    pub release: Digest,
    /// What it consists of.
    pub manifest: Manifest,
}

/// How a build stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Nobody started it since this process began, and it did not end before.
    Unknown,
    /// Others come first.
    Waiting,
    /// It goes on. The text says with what.
    Running(String),
    /// It cannot be made, and why.
    Failed(String),
    /// It is sealed, and stays until its workspace is removed.
    Sealed(Box<Built>),
}

/// A build cannot be started now.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// As many wait as may.
    #[error("{0} builds wait already")]
    Busy(usize),
    /// This host has no room for another thread.
    #[error("no thread can be started")]
    Thread(#[source] io::Error),
}

/// All builds. Clones are the same builds.
#[derive(Clone, Debug)]
pub struct Builds(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    options: Options,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    known: BTreeMap<Name, Known>,
    queue: VecDeque<Order>,
    running: usize,
}

#[derive(Debug)]
struct Order {
    transaction: Name,
    binding: Document<Binding>,
    admitted: Option<Arc<Built>>,
    anew: bool,
}

#[derive(Debug)]
struct Known {
    progress: Progress,
    cancel: Cancel,
}

impl Builds {
    /// Makes the directories, and starts nothing.
    ///
    /// # Errors
    /// When a directory cannot be made.
    pub fn new(options: Options) -> io::Result<Self> {
        // Steps pass through the workspaces' directory but cannot list it.
        DirBuilder::new().recursive(true).mode(0o711).create(&options.workspaces)?;
        DirBuilder::new().recursive(true).mode(0o750).create(&options.logs)?;
        Ok(Self(Arc::new(Shared { options, state: Mutex::default() })))
    }

    /// Starts the build of a transaction, unless it was started. One that failed is started again; one that was sealed
    /// before this process began is found again. It has to understand the state of what is admitted. If all would be made
    /// from what that was made from, nothing is made, and that release is the result, unless it is to be made `anew`.
    ///
    /// # Errors
    /// When too many wait, or this host is out of threads.
    pub fn start(
        &self,
        transaction: &Name,
        binding: &Document<Binding>,
        admitted: Option<Arc<Built>>,
        anew: bool,
    ) -> Result<(), StartError> {
        if matches!(self.observe(transaction), Progress::Waiting | Progress::Running(_) | Progress::Sealed(_)) {
            return Ok(());
        }
        let mut state = self.0.state();
        if state.running >= self.0.options.at_once && state.queue.len() >= self.0.options.waiting {
            return Err(StartError::Busy(state.queue.len()));
        }
        if state.running < self.0.options.at_once {
            let shared = Arc::clone(&self.0);
            // It finds the build below, for which it needs the state that is held here.
            let thread = std::thread::Builder::new().name("build".to_owned()).spawn(move || shared.work());
            thread.map_err(StartError::Thread)?;
            state.running += 1;
        }
        state.known.insert(transaction.clone(), Known { progress: Progress::Waiting, cancel: Cancel::default() });
        state.queue.push_back(Order { transaction: transaction.clone(), binding: binding.clone(), admitted, anew });
        Ok(())
    }

    /// Fails the build of a transaction before it begins, for a reason that its log tells too.
    ///
    /// # Errors
    /// When its workspace or its log cannot be made.
    pub fn refuse(&self, transaction: &Name, why: String) -> io::Result<()> {
        self.conclude(transaction, &why, Progress::Failed(why.clone()))
    }

    /// Makes an installed release the result of a transaction, without building.
    pub(crate) fn reuse(&self, transaction: &Name, built: &Built) -> io::Result<()> {
        let message = format!("reusing release {} of commit {}", built.release, built.facts.revision);
        self.conclude(transaction, &message, Progress::Sealed(Box::new(built.clone())))
    }

    fn conclude(&self, transaction: &Name, message: &str, progress: Progress) -> io::Result<()> {
        let options = &self.0.options;
        // With a workspace, it is forgotten as every other build.
        fs::create_dir_all(work::Workspace::of(options, transaction).0)?;
        Log::create(&options.log(transaction))?.say(message);
        let known = Known { progress, cancel: Cancel::default() };
        self.0.state().known.insert(transaction.clone(), known);
        Ok(())
    }

    /// How the build of a transaction stands.
    #[must_use]
    pub fn observe(&self, transaction: &Name) -> Progress {
        let mut state = self.0.state();
        if let Some(known) = state.known.get(transaction) {
            return known.progress.clone();
        }
        let Some(built) = work::sealed(&self.0.options, transaction) else { return Progress::Unknown };
        let progress = Progress::Sealed(Box::new(built));
        state.known.insert(transaction.clone(), Known { progress: progress.clone(), cancel: Cancel::default() });
        progress
    }

    /// Ends a build. It fails soon, unless it was sealed already.
    pub fn cancel(&self, transaction: &Name) {
        if let Some(known) = self.0.state().known.get(transaction) {
            known.cancel.cancel();
        }
    }

    /// Where the sealed release of a transaction is, to be installed from there.
    #[must_use]
    pub fn sealed_release(&self, transaction: &Name) -> PathBuf {
        work::Workspace::of(&self.0.options, transaction).release()
    }

    /// The log of a transaction. It grows while the build goes on.
    #[must_use]
    pub fn log(&self, transaction: &Name) -> PathBuf {
        self.0.options.log(transaction)
    }

    /// The transactions that have a workspace.
    ///
    /// # Errors
    /// When they cannot be listed.
    pub fn workspaces(&self) -> io::Result<Vec<Name>> {
        let mut found = Vec::new();
        for entry in fs::read_dir(&self.0.options.workspaces)? {
            found.extend(entry?.file_name().to_str().and_then(|name| name.parse::<Name>().ok()));
        }
        Ok(found)
    }

    /// Forgets a transaction and removes its workspace. A build that still goes on is cancelled, and this is to be asked
    /// again.
    ///
    /// # Errors
    /// When it still goes on, or something cannot be removed.
    pub fn remove_workspace(&self, transaction: &Name) -> io::Result<()> {
        let mut state = self.0.state();
        if let Some(known) = state.known.get(transaction) {
            if matches!(known.progress, Progress::Waiting | Progress::Running(_)) {
                known.cancel.cancel();
                return Err(io::Error::new(
                    io::ErrorKind::ResourceBusy,
                    format!("the build {transaction} is being cancelled"),
                ));
            }
            state.known.remove(transaction);
        }
        drop(state);
        release::remove(&work::Workspace::of(&self.0.options, transaction).0)
    }
}

impl Options {
    fn log(&self, transaction: &Name) -> PathBuf {
        self.logs.join(format!("{transaction}.log"))
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing panics while it holds the lock, and every change under it is whole.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// One worker: it builds until nothing waits.
    fn work(&self) {
        while let Some((order, cancel)) = self.next() {
            let transaction = order.transaction.clone();
            let report = |doing: &str| self.set(&transaction, Progress::Running(doing.to_owned()));
            report("starting");
            // A fault of ours in one build must not look like one that goes on for ever, nor hold up the others.
            let build = || work::build(&self.options, &order, &cancel, &report);
            let result = std::panic::catch_unwind(AssertUnwindSafe(build));
            let result =
                result.unwrap_or_else(|_| Err("it ended by a fault of Idunn itself, which its log tells".to_owned()));
            self.set(&transaction, result.map_or_else(Progress::Failed, |built| Progress::Sealed(Box::new(built))));
        }
    }

    fn next(&self) -> Option<(Order, Cancel)> {
        let mut state = self.state();
        let Some(order) = state.queue.pop_front() else {
            state.running -= 1;
            return None;
        };
        let cancel = state.known.get(&order.transaction).map(|known| known.cancel.clone()).unwrap_or_default();
        Some((order, cancel))
    }

    fn set(&self, transaction: &Name, progress: Progress) {
        if let Some(known) = self.state().known.get_mut(transaction) {
            known.progress = progress;
        }
    }
}

/// Removes the oldest logs, so that `most` are left.
fn prune_logs(logs: &Path, most: usize) -> io::Result<()> {
    let mut found = Vec::new();
    for entry in fs::read_dir(logs)? {
        let entry = entry?;
        found.push((entry.metadata()?.modified()?, entry.path()));
    }
    found.sort();
    let excess = found.len().saturating_sub(most);
    found.into_iter().take(excess).try_for_each(|(_, path)| fs::remove_file(path))
}
