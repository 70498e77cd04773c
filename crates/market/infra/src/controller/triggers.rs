//! The tasks that enqueue keys when a rental, a record or a vault changes. All accounts share them.

use super::{Key, State, Target};
use crate::kinds::{Kind, SELF};
use crate::request::Origin;
use crate::secrets;
use market::Source;
use market_protocol::RecordUri;
use rental::Rental;
use runtime::{Backoff, BackoffOptions, TaskPolicy, TaskSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

/// The pause between two keys of a poll, which spreads the load on the accounts' PDSes.
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// Combines the scans that follow changes of the index, most of which the controller has made itself.
const SCAN_DELAY: Duration = Duration::from_secs(5);
/// The interval between polls while no stream is connected, unless the configured one is shorter.
const UNSTREAMED_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The streams' influence on polling.
#[derive(Default)]
struct Polling {
    /// Starts a poll immediately.
    now: Notify,
    /// Each connected stream holds a clone.
    connections: Arc<()>,
}

pub(super) fn spawn(state: &Arc<State>, tasks: &mut TaskSet) {
    let polling = Arc::new(Polling::default());
    let (sender, object_changes) = watch::channel(());
    state.caches.on_change(move || sender.send_replace(()));

    spawn_until_shutdown(tasks, "infra rentals".into(), state, follow_rentals);
    spawn_until_shutdown(tasks, "infra vaults".into(), state, follow_vaults);
    let stream_polling = polling.clone();
    spawn_until_shutdown(tasks, "infra streams".into(), state, move |state| {
        follow_streams(state, object_changes.clone(), stream_polling.clone())
    });
    spawn_until_shutdown(tasks, "infra poll".into(), state, move |state| poll(state, polling.clone()));
}

fn spawn_until_shutdown<F: Future<Output = ()> + Send + 'static>(
    tasks: &mut TaskSet,
    name: String,
    state: &Arc<State>,
    run: impl Fn(Arc<State>) -> F + Send + 'static,
) {
    let (state, shutdown) = (state.clone(), tasks.shutdown().clone());
    tasks.spawn(name, TaskPolicy::Restart(BackoffOptions::default()), move || {
        let task = run(state.clone());
        let shutdown = shutdown.clone();
        async move {
            shutdown.unless_triggered(task).await;
            Ok(())
        }
    });
}

/// Enqueues the object of every rental, including objects that were removed while the server was down.
async fn follow_rentals(state: Arc<State>) {
    let enqueue = |rental: &Rental| {
        if let Some(Origin { account, kind, object, .. }) = Origin::of(rental) {
            state.queue.add(Key { account: account.into(), target: Target::Object(kind, object.into()) });
        }
    };
    let mut changes = state.rentals.changes();
    state.rentals.list_all().iter().for_each(enqueue);
    loop {
        match changes.recv().await {
            Ok(id) => state.rentals.by_id(&id).iter().for_each(enqueue),
            Err(RecvError::Lagged(_)) => state.rentals.list_all().iter().for_each(enqueue),
            Err(RecvError::Closed) => return,
        }
    }
}

/// Enqueues the objects that may use a changed secret. The next poll finds the changes that this task misses.
async fn follow_vaults(state: Arc<State>) {
    let Some(vaults) = &state.vaults else { return std::future::pending().await };
    let mut changes = vaults.subscribe();
    loop {
        let change = match changes.recv().await {
            Ok(change) => change,
            Err(RecvError::Lagged(_)) => continue,
            Err(RecvError::Closed) => return,
        };
        let account = api::account::workspace_of(&change.cluster).into();
        let keys = state.caches.object_keys(&account, |_, object| {
            object
                .secret_sources()
                .any(|source| matches!(source, secrets::Source::Vault { path, .. } if path == change.path))
        });
        for key in keys {
            state.queue.add(key);
        }
    }
}

/// Makes the controller read all records, in case no stream has announced a change.
async fn poll(state: Arc<State>, polling: Arc<Polling>) {
    let mut intervals = state.controls.poll_interval.subscribe();
    loop {
        let interval = *intervals.borrow_and_update();
        let started = Instant::now();
        let due = async {
            loop {
                sleep(interval.min(UNSTREAMED_POLL_INTERVAL)).await;
                let is_streaming = Arc::strong_count(&polling.connections) > 1;
                if !is_streaming || started.elapsed() >= interval {
                    break;
                }
            }
        };
        tokio::select! {
            () = due => {}
            _ = intervals.changed() => continue,
            () = polling.now.notified() => {}
        }
        for account in state.caches.accounts() {
            for key in state.caches.syncing_keys(&account) {
                state.queue.add(key);
                sleep(POLL_PAUSE).await;
            }
        }
    }
}

async fn follow_streams(state: Arc<State>, object_changes: watch::Receiver<()>, polling: Arc<Polling>) {
    let network = state.contracts().network();
    let streams = network.follow_each_stream(&state.options.sources, |source| {
        Box::pin(follow_records(state.clone(), source, object_changes.clone(), polling.clone()))
    });
    streams.await;
}

/// Follows an event stream while any account has objects, and the stream is within its allowance.
async fn follow_records(
    state: Arc<State>,
    source: Source,
    mut object_changes: watch::Receiver<()>,
    polling: Arc<Polling>,
) {
    loop {
        wait_until(&mut object_changes, || !state.caches.is_empty()).await;
        let follow = || stay_connected(&state, &source, &polling);
        tokio::select! {
            () = state.contracts().network().follow_within_allowance(&source, follow) => {}
            () = wait_until(&mut object_changes, || state.caches.is_empty()) => {}
        }
    }
}

/// Unlike `Receiver::wait_for`, this holds no lock during `condition`, which takes the locks of the caches.
async fn wait_until(changes: &mut watch::Receiver<()>, condition: impl Fn() -> bool) {
    while !condition() {
        if changes.changed().await.is_err() {
            // The informers have stopped, so the server is shutting down.
            std::future::pending::<()>().await;
        }
    }
}

async fn stay_connected(state: &State, source: &Source, polling: &Polling) {
    let options =
        BackoffOptions { initial: Duration::from_secs(1), max: Duration::from_secs(60), ..Default::default() };
    let mut backoff = Backoff::new(options);
    loop {
        let started = Instant::now();
        let Err(error) = consume(state, source, polling).await;
        tracing::warn!(%source, %error, "the event stream for Infra records failed; reconnecting");
        sleep(backoff.next_delay_after(started.elapsed())).await;
    }
}

async fn consume(state: &State, source: &Source, polling: &Polling) -> market::Result<std::convert::Infallible> {
    let mut changes = state.contracts().network().record_changes(source, &Kind::ALL.map(Kind::collection)).await?;
    // The stream starts at the present, so a poll finds the earlier changes.
    polling.now.notify_one();
    let _connected = polling.connections.clone();
    loop {
        let uris = changes.next().await?;
        if uris.iter().any(|uri| state.account_of(&uri.repo).is_some()) {
            changes.renew_allowance();
        }
        uris.into_iter().for_each(|uri| enqueue_record(state, uri));
    }
}

fn enqueue_record(state: &State, uri: RecordUri) {
    let (Some(kind), Some(account)) = (Kind::of_collection(&uri.collection), state.account_of(&uri.repo)) else {
        return;
    };
    let rkey = uri.rkey.as_str();
    let has_collection = state.caches.has_collection(&account);
    let is_index = kind == Kind::Infra && rkey == SELF;
    let keys = state.caches.object_keys(&account, |object_kind, object| {
        let Some(record_key) = object.record_key() else { return false };
        // Another writer may have given up the record of an unclaimed object.
        if is_index {
            object_kind.has_record() && !object.is_claimed()
        } else {
            object_kind == kind && record_key == rkey
        }
    });
    if has_collection && is_index {
        state.queue.add_after(Key { account, target: Target::Collection }, SCAN_DELAY);
    } else if has_collection && keys.is_empty() {
        state.queue.add(Key { account, target: Target::Record(uri) });
    }
    for key in keys {
        state.queue.add(key);
    }
}
