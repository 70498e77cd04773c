//! Keeps a replica's work while its lease is late.
//!
//! A replica whose lease has expired is *paused*. It hands out no route, but keeps its controllers and connections, and
//! continues with them if it renews the lease before another replica has removed it. Safety does not depend on this
//! module, because the fence rejects the writes of a replica that was removed.
//!
//! A replica that has lost its shards must still release their clients and file locks soon. It cannot learn of that from
//! a store that it cannot reach, so it asks the other replicas.

use crate::state::State;
use crate::{Member, Replica};
use async_trait::async_trait;
use futures_util::future::join_all;
use runtime::load::Outage;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The longest pause. It also limits how long a replica that has joined meanwhile can go unnoticed.
pub(crate) const MAX_PAUSE: Duration = Duration::from_secs(120);
/// How long a pause lasts after all other replicas have last confirmed that they have not removed this one.
pub(crate) const MAX_UNCONFIRMED_PAUSE: Duration = Duration::from_secs(10);
/// It is less than the time for which a new owner waits for a volume's lock before it copies the volume.
const QUERY_INTERVAL: Duration = Duration::from_millis(200);
const QUERY_TIMEOUT: Duration = Duration::from_secs(4);

/// Reads the tables of other replicas without the store.
#[async_trait]
pub trait PeerTables: Send + Sync {
    /// Returns the result of [`Replica::lists_process`] on the replica at `address`, or `None` if it does not respond.
    async fn lists_process(&self, address: &str, process: &str) -> Option<bool>;
}

/// The time since a lease has expired.
#[derive(Debug)]
pub(crate) struct Pause {
    started_at: Instant,
    confirmed_at: Instant,
    /// The replica refuses the nodes' heartbeats, so their silence must not count.
    _outage: Outage,
}

impl Pause {
    fn begin() -> Self {
        let now = Instant::now();
        Self { started_at: now, confirmed_at: now, _outage: Outage::begin() }
    }

    fn deadline(&self) -> Instant {
        Instant::min(self.started_at + MAX_PAUSE, self.confirmed_at + MAX_UNCONFIRMED_PAUSE)
    }
}

/// Begins a pause when the lease expires, and discards the work when the pause has lasted too long. It never returns.
pub(crate) async fn enforce_deadlines(state: &watch::Sender<State>) {
    let mut changes = state.subscribe();
    loop {
        let deadline = next_deadline(&changes.borrow_and_update());
        let Some(deadline) = deadline else {
            changes.changed().await.expect("the caller holds the sender");
            continue;
        };
        if timeout_at(deadline, changes.changed()).await.is_err() {
            state.send_if_modified(pass_deadline);
        }
    }
}

fn next_deadline(state: &State) -> Option<Instant> {
    state.pause.as_ref().map(Pause::deadline).or(state.lease_deadline)
}

/// Returns whether the state has changed.
fn pass_deadline(state: &mut State) -> bool {
    if next_deadline(state).is_none_or(|deadline| Instant::now() < deadline) {
        return false;
    }
    if state.pause.is_some() {
        tracing::warn!("this replica still has no lease; stopping its controllers");
        state.drop_lease();
    } else {
        tracing::warn!("this replica's lease has expired; it refuses requests until it has a new one");
        state.lease_deadline = None;
        state.pause = Some(Pause::begin());
        state.pause_count += 1;
    }
    true
}

impl Replica {
    /// Whether the table at the last heartbeat has a replica with this [`Member::process`].
    pub fn lists_process(&self, process: &str) -> bool {
        self.table().members.values().any(|member| member.process == process)
    }

    /// Asks the other replicas during each pause whether they have removed this one, and ends or extends the pause. It
    /// never returns.
    pub async fn check_pauses(&self, peers: &dyn PeerTables) {
        let mut changes = self.state().subscribe();
        loop {
            let started_at = changes.borrow_and_update().pause.as_ref().map(|pause| pause.started_at);
            let Some(started_at) = started_at else {
                changes.changed().await.expect("`self` holds the sender");
                continue;
            };
            self.check_pause(peers, started_at).await;
            sleep(QUERY_INTERVAL).await;
        }
    }

    async fn check_pause(&self, peers: &dyn PeerTables, started_at: Instant) {
        let asked_at = Instant::now();
        let table = self.table();
        let mut queries = Vec::new();
        for (name, member) in &table.members {
            if *name != self.options().name {
                queries.push(self.ask(peers, member, started_at));
            }
        }
        if join_all(queries).await.contains(&false) {
            return;
        }
        self.state().send_modify(|state| {
            if let Some(pause) = &mut state.pause
                && pause.started_at == started_at
            {
                pause.confirmed_at = asked_at;
            }
        });
    }

    /// Returns whether `other` confirms that it still lists this replica. If it denies that, the pause ends.
    async fn ask(&self, peers: &dyn PeerTables, other: &Member, started_at: Instant) -> bool {
        let query = peers.lists_process(&other.address, self.process());
        let Ok(Some(is_listed)) = timeout(QUERY_TIMEOUT, query).await else { return false };
        if !is_listed {
            self.state().send_modify(|state| {
                if state.pause.as_ref().is_some_and(|pause| pause.started_at == started_at) {
                    tracing::warn!("another replica has taken over this replica's shards; stopping its controllers");
                    state.drop_lease();
                }
            });
        }
        is_listed
    }
}
