//! Scheduled deployment: polls a target's repository and requests a deployment when a new commit is selected.
//!
//! The reconcile loop of each target (a service or site) calls `Schedule::tick`. The interval is `poll_seconds` in the
//! binding (the operator's configuration) of the deployed release. A webhook requests a poll at once.

use super::shared::{BoxError, Daemon, now};
use crate::release::instance::new_request_id;
use crate::store::changes::Changes;
use crate::system::command::{CancelToken, Deadline};
use crate::util::atomic_file::replace_file;
use idunn_promotion::{Operation, Request, TargetState};
use idunn_runtime::Name;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A scheduled deployment is never queued behind another request.
const MAX_QUEUED_REQUESTS: usize = 1;

/// How often a requested poll checks whether the previous one has ended.
const BUSY_INTERVAL: Duration = Duration::from_millis(200);

/// The start time and the thread of a target's latest poll.
#[derive(Default)]
pub(super) struct Schedule(Option<(Instant, JoinHandle<()>)>);

impl Schedule {
    /// Starts a poll if one is due, and returns the time until the next. Polls only a target that is up and idle.
    pub(super) fn tick(&mut self, daemon: &Arc<Daemon>, state: &TargetState) -> Option<Duration> {
        let release = state.serving().map(|current| current.release).or(state.site.map(|site| site.current));
        let release = release.filter(|_| state.deployment.is_none() && state.queue.is_empty())?;
        let built = daemon.release_store.get(&state.target, &release.id).ok()?;
        let interval = built.plan.binding().repository.poll_seconds.map(|seconds| Duration::from_secs(seconds.into()));
        let request = request_file(daemon, &state.target);
        let is_running = self.0.as_ref().is_some_and(|(_, thread)| !thread.is_finished());
        if is_running && request.exists() {
            return Some(BUSY_INTERVAL);
        }
        let is_requested = !is_running && fs::remove_file(request).is_ok();
        if !is_requested {
            let interval = interval?;
            if let Some((started, _)) = &self.0
                && (started.elapsed() < interval || is_running)
            {
                return Some(interval.checked_sub(started.elapsed()).unwrap_or(interval));
            }
        }
        let (daemon, state) = (daemon.clone(), state.clone());
        let thread = std::thread::Builder::new().name("poll".to_owned()).spawn(move || {
            if let Err(error) = poll(&daemon, &state, is_requested) {
                tracing::warn!(target = %state.target, "cannot poll the repository: {}", runtime::error_chain(&*error));
            }
        });
        self.0 = thread.ok().map(|thread| (Instant::now(), thread));
        interval
    }
}

/// Makes a target poll its repository as soon as it is up and idle.
pub(super) fn request_poll(daemon: &Daemon, target: &Name) -> std::io::Result<()> {
    let path = request_file(daemon, target);
    path.parent().map_or(Ok(()), super::shared::create_traversable_directory)?;
    fs::File::create(path)?;
    daemon.target_signals.lock().get(target).inspect(|signal| signal.wake());
    Ok(())
}

fn request_file(daemon: &Daemon, target: &Name) -> PathBuf {
    daemon.options.paths.state.join("poll-requests").join(target.as_str())
}

/// Fetches the repository and requests a deployment of the selected commit. Each commit is requested only once, so that
/// a failed, cancelled or rolled-back commit is not deployed again.
fn poll(daemon: &Daemon, state: &TargetState, is_requested: bool) -> Result<(), BoxError> {
    let (target, paths) = (&state.target, &daemon.options.paths);
    let repository = &daemon.bindings.of(target)?.repository;
    if repository.poll_seconds.is_none() && !is_requested {
        return Ok(());
    }
    let deadline = Deadline::new(Duration::from_secs(repository.timeout_seconds.into()), CancelToken::default());
    let (selected, _recipe) = daemon.sources.select(target, repository, &deadline)?;
    let commit = selected.revision;
    let directory = paths.state.join("polled");
    let last_commit_file = directory.join(target.as_str());
    if fs::read_to_string(&last_commit_file).is_ok_and(|last_commit| last_commit == commit.as_str()) {
        return Ok(());
    }
    let already_built =
        daemon.release_store.list(target)?.iter().any(|release| {
            daemon.release_store.summary(target, release).is_ok_and(|summary| summary.revision == commit)
        });
    let was_rolled_back = Changes::of(paths, target).rolled_back_by(&commit, None).is_some();
    if !already_built && !was_rolled_back {
        let requester = if is_requested { "webhook" } else { "schedule" };
        let request = Request {
            id: new_request_id(target)?,
            kind: Operation::Deploy,
            requested_by: requester.to_owned(),
            at: now()?,
        };
        // A request that an operator made during the fetch takes precedence. The next poll decides again.
        if !daemon.state_store.replace(Some(state), &state.submit(request, MAX_QUEUED_REQUESTS)?)? {
            return if is_requested { Ok(request_poll(daemon, target)?) } else { Ok(()) };
        }
    }
    super::shared::create_traversable_directory(&directory)?;
    Ok(replace_file(&last_commit_file, 0o600, commit.as_str().as_bytes())?)
}
