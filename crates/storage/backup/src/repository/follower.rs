//! Follows the changes of a running server, and adds them to a [timeline](super::timeline).
//!
//! | Term | Meaning |
//! | --- | --- |
//! | moment | A state of the server that can be restored. Its object has only the changes since the previous one |
//! | timeline | An unbroken sequence of moments of one server |
//! | checkpoint | A whole backup in a timeline, from which the later moments are replayed |
//! | follower | The writer of a timeline. It runs rounds |
//! | round | One call of [`Follower::advance`]. It collects changes in a *draft*, and uploads that as a moment |
//! | directory | The files of one kind and owner, such as a cluster's volumes |
//! | task | Reads one directory, and uploads its changed chunks. It can outlast the round that has started it |
//! | delay | A path that a moment has in an earlier state, because its task is still running or has failed |
//! | sweep | A round that checks all directories. The others check only the volumes that can have changed, and the images of changed workloads |
//!
//! # Invariants
//!
//! A comment that starts with "Invariant" marks each step that keeps one.
//!
//! - A moment has every write that was acknowledged before its round started, except in its delays. A large volume of
//!   one cluster therefore does not hold up the moments of the others.
//! - A moment with a changed workload waits for the container images that the workload can name.
//! - A file enters a moment only with its content at one instant. Otherwise it keeps its content of the last moment.
//! - No restore of a moment mixes the restored objects of a cluster with its replaced volumes.
//! - No change is lost. A follower that fails after it has taken changes from the store is replaced.
//! - A failed request is repeated alone, and a round without changes sends none.
//! - No task outlasts the owner of its directory.

mod directory;
mod entries;
mod file;
mod images;
mod replacements;
mod round;
mod store_changes;
mod trees;
mod vault_changes;
mod workloads;
mod writer;

use super::manifest::{ClusterInfo, server_of};
use super::timeline::{Delay, History};
use super::upload::{self, Source};
use super::{CancelOnDrop, Repository, Session, new_server_id};
use crate::error::blocking;
use crate::{Error, Result};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use round::Rounds;
use runtime::Shutdown;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A timeline whose last moment is further in the future than this is not continued.
const MAX_CLOCK_ERROR: SignedDuration = SignedDuration::from_secs(10);

/// Writes the moments of one timeline. Dropping it stops its work, and leaves the repository consistent.
pub struct Follower {
    rounds: Arc<Mutex<Rounds>>,
    upload_error: UploadError,
    _cancel: CancelOnDrop,
}

/// The error of the request that a [`Follower`] is repeating. Clones share the same state.
#[derive(Clone, Default)]
pub struct UploadError(pub(super) Arc<Mutex<Option<String>>>);

impl UploadError {
    /// Returns `None` if the last request has succeeded.
    pub fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }
}

/// The access of a follower, or of one of its tasks, to the repository.
#[derive(Clone)]
struct Connection {
    repository: Repository,
    /// Ends its requests.
    cancel: Shutdown,
    upload_error: UploadError,
}

impl Connection {
    /// Returns a session whose uploads wait until they succeed.
    fn session(&self) -> Session {
        let mut session = self.repository.session(self.cancel.clone());
        session.objects.repeat_failed_requests(self.upload_error.clone());
        session
    }

    /// Returns a connection that can also be cancelled alone.
    fn child(&self) -> Self {
        Self { cancel: self.cancel.child(), ..self.clone() }
    }
}

/// The result of a round.
#[derive(Clone, Debug)]
pub struct Progress {
    /// The ID of the last moment. A round without changes adds none.
    pub moment: String,
    /// That moment has the secrets that were written before this time. It is earlier with an external vault.
    pub secrets_at: Timestamp,
    /// The files of which that moment may lack writes that preceded the round.
    pub delays: Vec<Delay>,
    /// The number of objects that the round has added.
    pub new_objects: u64,
    /// The clusters whose deletion has started.
    pub deleted_clusters: Vec<LastMoment>,
}

/// The last moment that has a deleted cluster.
#[derive(Clone, Debug)]
pub struct LastMoment {
    /// The cluster.
    pub cluster: ClusterInfo,
    /// The ID of the moment.
    pub moment: String,
    /// The earlier time of which the moment has the cluster's volumes, if they were delayed.
    pub delayed_since: Option<Timestamp>,
}

/// The failure of a round.
#[derive(Debug)]
pub struct RoundError {
    /// The cause.
    pub error: Error,
    /// Whether the follower has lost changes, and must be replaced.
    pub is_fatal: bool,
}

impl Repository {
    /// Continues the newest timeline of `server`. Returns `None` if it has none with the active key and without a backup
    /// or moment in `damaged`.
    ///
    /// # Errors
    /// If the storage fails, or [`Error::DamagedBackup`] if the last moment cannot be read.
    pub async fn continue_timeline(
        &self,
        source: Source,
        server: &str,
        damaged: BTreeSet<String>,
    ) -> Result<Option<Follower>> {
        let server = server.to_owned();
        let find = move |session: &Session| {
            let history = session.history()?;
            let key_id = session.active_key()?.id();
            let limit = Timestamp::now() + MAX_CLOCK_ERROR;
            let last = history.restorable().rfind(|moment| moment.server == server && moment.time <= limit);
            let is_damaged = |timeline: &str| damaged.iter().any(|id| server_of(id) == timeline);
            let last = last.filter(|moment| moment.key_id == key_id && !is_damaged(moment.timeline()));
            // A timeline with a gap, or with moments in the future, is left as it is.
            let is_last =
                |id: &String| history.moments.keys().rfind(|other| server_of(other) == server_of(id)) == Some(id);
            let id = last.map(|moment| moment.id.clone()).filter(is_last);
            Ok(id.map(|id| (history, id)))
        };
        match self.run(find).await? {
            Some((history, id)) => self.follow(source, history, id).await.map(Some),
            None => Ok(None),
        }
    }

    /// Starts a timeline with a first checkpoint, which reads all files as a backup does.
    pub async fn start_timeline(&self, source: Source, server: &str) -> Result<Follower> {
        let checkpoint = self.create_first_checkpoint(source.clone(), server).await?;
        self.follow_checkpoint(source, checkpoint).await
    }

    /// The first step of [`Self::start_timeline`]. Returns the ID of the checkpoint.
    pub async fn create_first_checkpoint(&self, source: Source, server: &str) -> Result<String> {
        let server = server.to_owned();
        self.run(move |session| Ok(upload::create(session, &source, &new_server_id(), Some(server))?.id)).await
    }

    /// The second step of [`Self::start_timeline`]. It only reads, and can be repeated.
    ///
    /// # Errors
    /// [`Error::NoSuchBackup`], [`Error::DamagedBackup`], or if the storage fails.
    pub async fn follow_checkpoint(&self, source: Source, checkpoint: String) -> Result<Follower> {
        let history = self.run(|session| session.history()).await?;
        self.follow(source, history, checkpoint).await
    }

    async fn follow(&self, source: Source, history: History, id: String) -> Result<Follower> {
        let cancel = CancelOnDrop(self.scratch.shutdown.child());
        let upload_error = UploadError::default();
        let session = self.session(cancel.0.clone());
        let connection =
            Connection { repository: self.clone(), cancel: cancel.0.clone(), upload_error: upload_error.clone() };
        let rounds = blocking(move || Rounds::new(connection, source, session.replay(&history, &id)?)).await?;
        Ok(Follower { rounds: Arc::new(Mutex::new(rounds)), upload_error, _cancel: cancel })
    }
}

impl Follower {
    /// Returns the handle through which a failing upload can be observed while [`Self::advance`] waits for it.
    pub fn upload_error(&self) -> UploadError {
        self.upload_error.clone()
    }

    /// Makes the next round a sweep.
    pub fn request_sweep(&mut self) {
        self.rounds.lock().request_sweep();
    }

    /// Runs a round that `started_at`, and returns when its moment is in the repository. It waits for as long as the
    /// repository is unreachable. `clusters` are checked for changes even if they have no node or exceed the
    /// upload limit, and then so is an external vault.
    ///
    /// # Errors
    /// If the store or the host's disk fails, or the timeline is no longer in the repository.
    pub async fn advance(&mut self, started_at: Timestamp, clusters: Vec<String>) -> Result<Progress, RoundError> {
        let rounds = self.rounds.clone();
        let round = runtime::spawn_blocking(move || rounds.lock().run(started_at, clusters));
        round
            .await
            .unwrap_or_else(|error| Err(RoundError { error: std::io::Error::other(error).into(), is_fatal: true }))
    }
}
