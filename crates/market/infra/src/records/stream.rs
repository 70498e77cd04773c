//! Runs one task for each active EventSource, and reports its progress.
//!
//! An event only makes a watch read its records again. A lost, repeated or forged event therefore changes no mirror.

use super::object::Object;
use super::types::{Position, Protocol, SourceSpec};
use super::{Key, Records, UNAVAILABLE, unavailable};
use crate::status::{Problem, whole_seconds};
use atproto::Did;
use controller_runtime::{Action, BoxError, Queue};
use jiff::Timestamp;
use market::{AccountStreams, Source};
use market_protocol::RecordType;
use market_protocol::records::Vouch;
use parking_lot::Mutex;
use runtime::{Backoff, BackoffOptions};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinHandle;

/// Combines the changes of a stream's progress into one write of the status.
const REPORT_DELAY: Duration = Duration::from_secs(3);
/// Combines a burst of events into one read of the records.
const READ_DELAY: Duration = Duration::from_millis(500);
/// A regular reconcile stops the task of an account that has moved to another replica.
const RESYNC_INTERVAL: Duration = Duration::from_secs(60);

/// The running tasks.
#[derive(Default)]
pub(super) struct Streams(Mutex<HashMap<Key, Running>>);

struct Running {
    follower: Arc<Follower>,
    task: JoinHandle<()>,
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The inputs of a task. A change of them replaces it.
#[derive(PartialEq)]
struct Settings {
    uid: Option<String>,
    generation: Option<i64>,
    source: Source,
    subscribers: Vec<Subscriber>,
}

/// A watch that names the EventSource.
#[derive(PartialEq)]
struct Subscriber {
    key: Key,
    repo: Did,
    collection: String,
}

#[derive(Clone)]
struct Progress {
    position: Position,
    /// `None` while the stream is connected.
    problem: Option<Problem>,
}

struct Follower {
    key: Key,
    settings: Settings,
    streams: AccountStreams,
    queue: Queue<Key>,
    progress: Mutex<Progress>,
}

pub(super) async fn reconcile(records: &Records, key: &Key) -> Result<Action, BoxError> {
    let Some(mut object) = Object::<SourceSpec>::get(&records.client, key).await? else {
        records.streams.stop(key);
        return Ok(Action::Done);
    };
    match settings(records, &object) {
        Ok(settings) => {
            let start = start_position(&object.status.observed, &settings.source, object.spec.cursor);
            let progress = records.streams.ensure_running(records, key, settings, start);
            object.status.observed = progress.position;
            object.report(progress.problem.as_ref()).await?;
            Ok(Action::After(RESYNC_INTERVAL))
        }
        Err(problem) => {
            records.streams.stop(key);
            object.report(Some(&problem)).await?;
            Ok(Action::Done)
        }
    }
}

/// Fails if the stream must not be followed.
fn settings(records: &Records, object: &Object<SourceSpec>) -> Result<Settings, Problem> {
    let Key { account, name, .. } = &object.key;
    let owner = records.active_owner(account)?;
    if object.spec.suspend {
        return Err(Problem::new("Suspended", "spec.suspend is set"));
    }
    let url = object.spec.url.parse().map_err(|_| Problem::new("InvalidURL", "spec.url is not a URL"))?;
    let source = match object.spec.protocol {
        Protocol::Firehose => Source::Firehose(url),
        Protocol::Jetstream => Source::Jetstream(url),
    };
    let mut subscribers = Vec::new();
    for watch in records.caches.watches.store().in_cluster(account) {
        if watch.spec.source_names().any(|source_name| source_name == &**name) {
            let repo = watch.spec.repo.as_ref().unwrap_or(&owner).clone();
            subscribers.push(Subscriber { key: watch.key(account), repo, collection: watch.spec.collection.clone() });
        }
    }
    Ok(Settings { uid: object.metadata.uid.clone(), generation: object.metadata.generation, source, subscribers })
}

/// Continues at the stored position, unless the spec names another stream or another start.
fn start_position(stored: &Position, source: &Source, start_cursor: Option<i64>) -> Position {
    let address = Some(source.to_string());
    if stored.address == address && stored.start_cursor == start_cursor {
        return stored.clone();
    }
    Position { address, start_cursor, cursor: start_cursor, ..Position::default() }
}

impl Streams {
    pub(super) fn stop(&self, key: &Key) {
        self.0.lock().remove(key);
    }

    /// Starts a task at `position`, unless one with these settings is running. Returns the task's progress.
    fn ensure_running(&self, records: &Records, key: &Key, settings: Settings, position: Position) -> Progress {
        let mut tasks = self.0.lock();
        if let Some(running) = tasks.get(key)
            && running.follower.settings == settings
            && !running.task.is_finished()
        {
            return running.follower.progress.lock().clone();
        }
        let progress = Progress { position, problem: Some(Problem::new("Connecting", "connecting to the stream")) };
        let follower = Arc::new(Follower {
            key: key.clone(),
            settings,
            streams: records.contracts.network().account_streams(&key.account),
            queue: records.queue.clone(),
            progress: Mutex::new(progress.clone()),
        });
        let following = follower.clone().run();
        let shutdown = records.shutdown.clone();
        let task = runtime::spawn(async move {
            shutdown.unless_triggered(following).await;
        });
        tasks.insert(key.clone(), Running { follower, task });
        progress
    }
}

impl Follower {
    async fn run(self: Arc<Self>) {
        loop {
            tokio::select! {
                biased;
                () = self.streams.wait_until_exceeded() => {}
                () = self.stay_connected() => {}
            }
            // A replay of the pause would use up the next allowance.
            self.progress.lock().position.cursor = None;
            let message = format!(
                "the account's streams have exceeded {} MiB in this hour, and pause until its end; use a Jetstream, \
                 or the firehose of a single PDS",
                AccountStreams::BYTES_PER_HOUR >> 20
            );
            self.set_problem(Some(Problem::new("RateLimited", message)));
            self.streams.wait_until_allowed().await;
        }
    }

    async fn stay_connected(&self) {
        let mut backoff =
            Backoff::new(BackoffOptions { initial: REPORT_DELAY, max: RESYNC_INTERVAL, ..Default::default() });
        loop {
            let started = Instant::now();
            let Err(problem) = self.consume().await;
            self.set_problem(Some(problem));
            tokio::time::sleep(backoff.next_delay_after(started.elapsed())).await;
        }
    }

    async fn consume(&self) -> Result<std::convert::Infallible, Problem> {
        let Settings { source, subscribers, .. } = &self.settings;
        let mut collections: Vec<&str> = subscribers.iter().map(|watch| watch.collection.as_str()).collect();
        if collections.is_empty() {
            // Without a filter, a Jetstream sends all records.
            collections.push(Vouch::NSID);
        }
        let cursor = self.progress.lock().position.cursor.and_then(|cursor| cursor.try_into().ok());
        let mut connection = self.streams.connect(source, &collections, cursor).await.map_err(|error| {
            Problem::new(UNAVAILABLE, format!("cannot connect; check spec.type and spec.url: {}", error.message))
        })?;
        self.set_problem(None);
        // The stream may lack the changes since a watch's last read.
        for watch in subscribers {
            self.enqueue(&watch.key, READ_DELAY);
        }
        while let Some(event) = connection.next().await.map_err(unavailable)? {
            for watch in subscribers {
                if event.changed.iter().any(|uri| uri.repo == watch.repo && uri.collection == watch.collection) {
                    self.enqueue(&watch.key, READ_DELAY);
                }
            }
            self.advance(event.cursor, event.time);
        }
        self.progress.lock().position.cursor = None;
        Err(Problem::new("CursorRejected", "the server cannot continue at the cursor; skipping to the present"))
    }

    fn advance(&self, cursor: u64, event_time: Option<Timestamp>) {
        let now = Timestamp::now();
        let position = &mut self.progress.lock().position;
        position.cursor = cursor.try_into().ok();
        position.last_event_at = Some(whole_seconds(now));
        position.lag_seconds = event_time.map(|time| now.duration_since(time).as_secs().max(0));
        self.enqueue(&self.key, REPORT_DELAY);
    }

    fn set_problem(&self, problem: Option<Problem>) {
        self.progress.lock().problem = problem;
        self.queue.add(self.key.clone());
    }

    fn enqueue(&self, key: &Key, max_delay: Duration) {
        let has_room = self.queue.add_within(key.clone(), max_delay);
        if !has_room {
            self.queue.add(key.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_continues_unless_its_address_or_start_changes() {
        let source = |host: &str| Source::Firehose(format!("https://{host}.test").parse().unwrap());
        let stored = Position { cursor: Some(9), ..start_position(&Position::default(), &source("a"), Some(1)) };
        assert_eq!(start_position(&stored, &source("a"), Some(1)).cursor, Some(9));
        assert_eq!(start_position(&stored, &source("a"), Some(2)).cursor, Some(2));
        assert_eq!(start_position(&stored, &source("a"), None).cursor, None);
        assert_eq!(start_position(&stored, &source("b"), Some(1)).cursor, Some(1));
    }
}
