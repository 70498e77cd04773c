//! The daemon's build queue. Background threads fetch a service's source and build it into an immutable release.
//!
//! The daemon starts one build for each deployment, identifies it by the deployment's ID, and polls its [`Progress`].
//! The steps come from the recipe, a TOML file in the repository. The repository's URL and the build sandboxes come
//! from the binding, the operator's configuration file.

pub mod input;
pub(crate) mod runner;
mod work;

use crate::build::input::Inputs;
use crate::build::runner::log::Log;
use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::config::document::text::Revision;
use crate::config::plan::Plan;
use crate::release::{self, Manifest};
use crate::source::{SourceCommit, Sources};
use crate::system::cgroup::Cgroups;
use crate::system::command::CancelToken;
use idunn_runtime::{Digest, Name};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Directories and limits for builds.
#[derive(Clone, Debug)]
pub struct Options {
    /// The parent of each deployment's workspace (its build directory). The sandboxes' users must be able to traverse
    /// its ancestors.
    pub workspaces: PathBuf,
    /// The directory with one log per deployment.
    pub logs: PathBuf,
    /// How many logs are kept.
    pub retain_logs: usize,
    /// The repository mirrors.
    pub sources: Sources,
    /// The cache of files that builds download.
    pub inputs: Inputs,
    /// The parent cgroup of steps. Without it, per-process rlimits apply.
    pub cgroups: Option<Cgroups>,
    /// The maximum number of concurrent builds.
    pub at_once: usize,
    /// The maximum number of queued builds.
    pub waiting: usize,
}

/// A built release and its provenance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BuiltRelease {
    /// The recipe and binding.
    pub plan: Plan,
    /// The selected commit.
    #[serde(rename = "facts")]
    pub commit: SourceCommit,
    /// The release's id.
    pub release: Digest,
    /// The list of artifacts.
    pub manifest: Manifest,
}

/// The status of a build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// This process has not started the build, and no earlier process completed it.
    Unknown,
    /// The build is queued.
    Waiting,
    /// The build is running the described activity.
    Running(String),
    /// The build failed with this message.
    Failed(String),
    /// The build succeeded, and its release is final (sealed). The release is available until its workspace is removed.
    Sealed(Box<BuiltRelease>),
}

/// A build cannot be started now.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The queue is full.
    #[error("the build queue is full ({0} waiting)")]
    Busy(usize),
    /// A worker thread could not be spawned.
    #[error("cannot spawn a build thread")]
    Thread(#[source] io::Error),
}

/// A cloneable handle to the build queue.
#[derive(Clone, Debug)]
pub struct Builds(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    options: Options,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    builds: BTreeMap<Name, BuildEntry>,
    queue: VecDeque<BuildRequest>,
    worker_count: usize,
}

#[derive(Debug)]
struct BuildRequest {
    deployment_id: Name,
    binding: Document<Binding>,
    current: Option<Arc<BuiltRelease>>,
    reuse: Reuse,
    commit: CommitChoice,
}

/// The commit that a deployment builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CommitChoice {
    /// The one that the binding selects in the repository.
    Selected,
    /// That of the current release.
    Current,
}

/// How much of the current release a deployment may reuse if its inputs are unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reuse {
    /// The release itself, so that nothing is deployed.
    Release,
    /// Its artifacts, in a new release.
    Artifacts,
    /// Nothing.
    Nothing,
}

#[derive(Debug)]
struct BuildEntry {
    progress: Progress,
    cancel: CancelToken,
}

impl Builds {
    /// Creates the directories and an empty queue.
    pub fn new(options: Options) -> io::Result<Self> {
        // Steps can traverse this directory but cannot list it.
        DirBuilder::new().recursive(true).mode(0o711).create(&options.workspaces)?;
        DirBuilder::new().recursive(true).mode(0o750).create(&options.logs)?;
        Ok(Self(Arc::new(Shared { options, state: Mutex::default() })))
    }

    /// Queues the build of a deployment, unless it is already queued, running or complete. A failed build is retried.
    ///
    /// The new release must be compatible with the stored data of the `current` release. If the inputs are unchanged,
    /// the result is the `current` release, as far as `reuse` allows.
    ///
    /// # Errors
    /// Fails if the queue is full or no thread can be spawned.
    pub fn start(
        &self,
        deployment_id: &Name,
        binding: &Document<Binding>,
        current: Option<Arc<BuiltRelease>>,
        reuse: Reuse,
        commit: CommitChoice,
    ) -> Result<(), StartError> {
        if matches!(self.observe(deployment_id), Progress::Waiting | Progress::Running(_) | Progress::Sealed(_)) {
            return Ok(());
        }
        let mut state = self.0.state();
        let (max_workers, max_queued) = (self.0.options.at_once, self.0.options.waiting);
        if state.worker_count >= max_workers && state.queue.len() >= max_queued {
            return Err(StartError::Busy(state.queue.len()));
        }
        if state.worker_count < max_workers {
            let shared = Arc::clone(&self.0);
            // The worker blocks on the state lock until the request is queued below.
            let thread = std::thread::Builder::new().name("build".to_owned()).spawn(move || shared.run_worker());
            thread.map_err(StartError::Thread)?;
            state.worker_count += 1;
        }
        state
            .builds
            .insert(deployment_id.clone(), BuildEntry { progress: Progress::Waiting, cancel: CancelToken::default() });
        state.queue.push_back(BuildRequest {
            deployment_id: deployment_id.clone(),
            binding: binding.clone(),
            current,
            reuse,
            commit,
        });
        Ok(())
    }

    /// Marks a build as failed without running it, and writes the reason to its log.
    pub(crate) fn mark_failed(&self, deployment_id: &Name, reason: String) -> io::Result<()> {
        self.finish_without_building(deployment_id, &reason, Progress::Failed(reason.clone()))
    }

    /// Makes an installed release the result of a deployment, without building. Rollbacks use this.
    pub(crate) fn reuse(&self, deployment_id: &Name, built: &BuiltRelease) -> io::Result<()> {
        let message = format!("reusing release {} of commit {}", built.release, built.commit.revision);
        self.finish_without_building(deployment_id, &message, Progress::Sealed(Box::new(built.clone())))
    }

    fn finish_without_building(&self, deployment_id: &Name, message: &str, progress: Progress) -> io::Result<()> {
        let options = &self.0.options;
        // Create a workspace so that the normal cleanup also removes this build.
        fs::create_dir_all(work::Workspace::of(options, deployment_id).0)?;
        Log::create(&options.log_path(deployment_id))?.write_status(message);
        let entry = BuildEntry { progress, cancel: CancelToken::default() };
        self.0.state().builds.insert(deployment_id.clone(), entry);
        Ok(())
    }

    /// Returns the status of a deployment's build.
    pub fn observe(&self, deployment_id: &Name) -> Progress {
        let mut state = self.0.state();
        if let Some(entry) = state.builds.get(deployment_id) {
            return entry.progress.clone();
        }
        let Some(built) = work::read_result(&self.0.options, deployment_id) else { return Progress::Unknown };
        let progress = Progress::Sealed(Box::new(built));
        state
            .builds
            .insert(deployment_id.clone(), BuildEntry { progress: progress.clone(), cancel: CancelToken::default() });
        progress
    }

    /// Returns the commit of a build that has selected one.
    pub(crate) fn selected_commit(&self, deployment_id: &Name) -> Option<Revision> {
        work::read_commit(&self.0.options, deployment_id).map(|commit| commit.revision)
    }

    /// Cancels a build asynchronously. Has no effect on a finished build.
    pub fn cancel(&self, deployment_id: &Name) {
        if let Some(entry) = self.0.state().builds.get(deployment_id) {
            entry.cancel.cancel();
        }
    }

    /// Returns the directory from which a deployment's finished release can be installed.
    pub fn release_dir(&self, deployment_id: &Name) -> PathBuf {
        work::Workspace::of(&self.0.options, deployment_id).release()
    }

    /// Returns the path of a deployment's build log.
    pub fn log(&self, deployment_id: &Name) -> PathBuf {
        self.0.options.log_path(deployment_id)
    }

    /// The deployments that have a workspace.
    pub fn workspaces(&self) -> io::Result<Vec<Name>> {
        let mut deployment_ids = Vec::new();
        for entry in fs::read_dir(&self.0.options.workspaces)? {
            deployment_ids.extend(entry?.file_name().to_str().and_then(|name| name.parse::<Name>().ok()));
        }
        Ok(deployment_ids)
    }

    /// Removes a deployment's build and workspace. An unfinished build is cancelled, and the caller must retry.
    pub fn remove_workspace(&self, deployment_id: &Name) -> io::Result<()> {
        let mut state = self.0.state();
        if let Some(entry) = state.builds.get(deployment_id) {
            if matches!(entry.progress, Progress::Waiting | Progress::Running(_)) {
                entry.cancel.cancel();
                return Err(io::Error::new(
                    io::ErrorKind::ResourceBusy,
                    format!("the build {deployment_id} is being cancelled"),
                ));
            }
            state.builds.remove(deployment_id);
        }
        drop(state);
        release::remove(&work::Workspace::of(&self.0.options, deployment_id).0)
    }
}

impl Options {
    fn log_path(&self, deployment_id: &Name) -> PathBuf {
        self.logs.join(format!("{deployment_id}.log"))
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        // No code panics while it holds the lock, so the state is always consistent.
        self.state.lock()
    }

    /// Runs builds until the queue is empty.
    fn run_worker(&self) {
        while let Some((request, cancel)) = self.next_request() {
            let deployment_id = request.deployment_id.clone();
            let report = |activity: &str| self.set_progress(&deployment_id, Progress::Running(activity.to_owned()));
            report("starting");
            // A panic must not leave the build running forever or block the queue.
            let build = || work::build(&self.options, &request, &cancel, &report);
            let result = std::panic::catch_unwind(AssertUnwindSafe(build));
            let result = result
                .unwrap_or_else(|_| Err("internal error: the build thread panicked; see the daemon's log".to_owned()));
            self.set_progress(
                &deployment_id,
                result.map_or_else(Progress::Failed, |built| Progress::Sealed(Box::new(built))),
            );
        }
    }

    fn next_request(&self) -> Option<(BuildRequest, CancelToken)> {
        let mut state = self.state();
        let Some(request) = state.queue.pop_front() else {
            state.worker_count -= 1;
            return None;
        };
        let cancel = state.builds.get(&request.deployment_id).map(|entry| entry.cancel.clone()).unwrap_or_default();
        Some((request, cancel))
    }

    fn set_progress(&self, deployment_id: &Name, progress: Progress) {
        if let Some(entry) = self.state().builds.get_mut(deployment_id) {
            entry.progress = progress;
        }
    }
}

/// Removes the oldest logs, so that at most `max_logs` remain.
fn prune_logs(directory: &Path, max_logs: usize) -> io::Result<()> {
    let mut logs_by_age = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        logs_by_age.push((entry.metadata()?.modified()?, entry.path()));
    }
    logs_by_age.sort();
    let excess = logs_by_age.len().saturating_sub(max_logs);
    logs_by_age.into_iter().take(excess).try_for_each(|(_, path)| fs::remove_file(path))
}
