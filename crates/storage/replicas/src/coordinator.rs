//! The task that renews a replica's lease and updates the table of replicas.
//!
//! Each *round* reads the table, the heartbeats and the fence keys from one snapshot, and commits one transaction. The
//! transaction writes this replica's heartbeat, and any change to the table on the condition that the table is still as
//! it was read. A round runs at each heartbeat, when the table changes, and when another replica's lease expires.

use crate::arrivals::Arrivals;
use crate::rebalancing::RebalanceDelay;
use crate::state::{Fence, State};
use crate::table::Pins;
use crate::watchdog::Watchdog;
use crate::{Error, Member, Options, Phase, Shards, Table, keys, pause};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::{Commit, Entry, KeyRange, Op, RangeOptions, Revision, Store, Txn};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// The delay before the next round if this one conflicted or is waiting for the controllers to stop.
const RETRY_DELAY: Duration = Duration::from_millis(50);

pub(crate) struct Coordinator {
    store: Arc<dyn Store>,
    options: Options,
    state: watch::Sender<State>,
    process: String,
    term: u64,
    has_joined: bool,
    observations: BTreeMap<String, Observation>,
    arrivals: Arc<Arrivals>,
    last_read_at: Instant,
    watchdog: Watchdog,
    rebalance_delay: RebalanceDelay,
}

/// This replica's observation of another replica's heartbeats.
#[derive(Default)]
struct Observation {
    revision: Option<Revision>,
    /// For how long the heartbeat has not changed since a round first read it.
    silence: Duration,
    /// How long before that read the watch had delivered the heartbeat.
    initial_age: Duration,
    /// Whether the heartbeat has changed since it was first seen, which shows that the process is running.
    is_alive: bool,
}

impl Observation {
    fn remaining_lease(&self, member: &Member) -> Duration {
        Duration::from_millis(member.lease_millis).saturating_sub(self.initial_age + self.silence)
    }
}

/// When to run the next round.
enum Next {
    Soon,
    AfterInterval,
    /// The replica has left the table.
    Never,
}

struct Snapshot {
    table: Table,
    entries: BTreeMap<Bytes, Entry>,
}

impl Snapshot {
    /// Adds the condition that `key` is still as it was read.
    fn require_unchanged(&self, txn: &mut Txn, key: Bytes) {
        let condition = keys::unchanged(self.entries.get(&key));
        txn.conditions.push((key, condition));
    }

    fn revision_of(&self, key: &Bytes) -> Option<Revision> {
        self.entries.get(key).map(|entry| entry.modified)
    }

    fn pins(&self) -> Result<Pins, Error> {
        let heartbeat = |name: &String| Some((name.clone(), self.entries.get(&keys::heartbeat(name))?));
        self.table.members.keys().filter_map(heartbeat).map(|(name, entry)| Ok((name, keys::decode(entry)?))).collect()
    }
}

impl Coordinator {
    pub(crate) fn new(
        store: Arc<dyn Store>,
        options: Options,
        process: String,
        state: watch::Sender<State>,
        arrivals: Arc<Arrivals>,
        watchdog: Watchdog,
    ) -> Self {
        Self {
            store,
            options,
            state,
            process,
            term: 0,
            has_joined: false,
            observations: BTreeMap::new(),
            arrivals,
            last_read_at: Instant::now(),
            watchdog,
            rebalance_delay: RebalanceDelay::default(),
        }
    }

    /// Runs rounds until the replica leaves or fails. `wake` starts the next round early.
    pub(crate) async fn run(self, wake: Arc<Notify>) {
        let state = self.state.clone();
        tokio::select! {
            () = self.run_rounds(&wake) => {}
            () = pause::enforce_deadlines(&state) => {}
        }
    }

    async fn run_rounds(mut self, wake: &Notify) {
        let interval = self.options.heartbeat_interval();
        loop {
            let started = Instant::now();
            let has_lease = self.state.borrow().has_lease();
            if self.watchdog.check_for_hang(has_lease) {
                tokio::time::sleep(interval).await;
                continue;
            }
            // A call to one unresponsive member of the store must leave time for a second attempt. Once the lease has
            // expired, a slow round is better than none.
            let time_limit = if has_lease { self.options.lease_duration / 2 } else { self.options.lease_duration };
            let next_round = match tokio::time::timeout(time_limit, self.round()).await.unwrap_or(Err(Error::Timeout)) {
                Ok(Next::Soon) => Instant::now() + RETRY_DELAY,
                Ok(Next::AfterInterval) => self.before_other_lease_expires(started + interval),
                Ok(Next::Never) => return self.stop(None),
                Err(error @ (Error::Store(_) | Error::Timeout)) => {
                    tracing::warn!(error = runtime::error_chain(&error), "cannot renew this replica's lease");
                    started + interval / 2
                }
                Err(error) => return self.stop(Some(error)),
            };
            let _ = tokio::time::timeout_at(next_round, wake.notified()).await;
        }
    }

    fn before_other_lease_expires(&self, time: Instant) -> Instant {
        let state = self.state.borrow();
        let others = state.table.members.iter().filter(|(name, _)| **name != self.options.name);
        others
            .filter_map(|(name, member)| Some(self.observations.get(name)?.remaining_lease(member)))
            // The last round has already tried to remove the replicas whose leases had expired.
            .filter(|remaining| !remaining.is_zero())
            .filter_map(|remaining| self.last_read_at.checked_add(remaining))
            .fold(time, Instant::min)
    }

    fn stop(&self, failure: Option<Error>) {
        self.state.send_modify(|state| {
            state.drop_lease();
            state.fence = None;
            state.failure = failure;
        });
    }

    async fn round(&mut self) -> Result<Next, Error> {
        let snapshot = self.read().await?;
        let (mut table, mut txn) = (snapshot.table.clone(), Txn::default());
        self.remove_expired(&snapshot, &mut table, &mut txn);
        let name = self.options.name.clone();
        let is_member = table.members.get(&name).is_some_and(|member| member.process == self.process);
        let (phase, pinned, is_exiting) = {
            let state = self.state.borrow();
            (state.phase, state.pinned, state.phase == Phase::Leaving && !state.is_draining)
        };
        if !is_member && let Some(next) = self.join(&mut table, phase)? {
            return Ok(next);
        }
        if is_member {
            self.end_pause_after_handover(&snapshot);
        }
        table.members.entry(name.clone()).and_modify(|member| member.phase = phase);

        let owned = table.shards_of(&name);
        let mut pins = snapshot.pins()?;
        pins.insert(name.clone(), pinned);
        let may_even_out = self.may_even_out(&table);
        table.rebalance(&name, &pins, self.options.placement, may_even_out);
        if is_exiting && pinned.is_empty() {
            table.members.remove(&name);
        }
        let kept = table.shards_of(&name);
        let mut must_wait = false;
        self.state.send_modify(|state| {
            state.assigned = state.assigned - (Shards::ALL - kept);
            // A VM may have been requested since `pinned` was read.
            must_wait = !state.running.is_subset(kept) || state.pinned != pinned;
        });
        if must_wait {
            // Only renew the lease, until the controllers of the departing shards have stopped.
            if !is_member {
                return Ok(Next::Soon);
            }
            (table, txn) = (snapshot.table.clone(), Txn::default());
        }

        let changes_fence = !is_member || !owned.is_subset(table.shards_of(&name));
        let (fence_key, heartbeat_key) = (keys::fence(&name), keys::heartbeat(&name));
        snapshot.require_unchanged(&mut txn, fence_key.clone());
        if table.members.contains_key(&name) {
            txn.ops.push(keys::put(heartbeat_key, &pinned));
            txn.ops.extend(changes_fence.then(|| keys::put(fence_key.clone(), &self.process)));
        } else {
            txn.ops.extend([Op::Delete { key: heartbeat_key }, Op::Delete { key: fence_key.clone() }]);
        }
        if table != snapshot.table {
            snapshot.require_unchanged(&mut txn, keys::TABLE);
            txn.ops.push(keys::put(keys::TABLE, &table));
        }
        // Other replicas measure the lease from when they see the heartbeat, which is later than this.
        let deadline = Instant::now() + self.options.lease_duration;
        let Commit::Done { revision } = self.store.commit(txn).await? else { return Ok(Next::Soon) };

        self.has_joined = true;
        for removed in snapshot.table.members.keys().filter(|other| **other != name) {
            if !table.members.contains_key(removed) {
                tracing::warn!(replica = removed, "removed a replica whose lease has expired");
            }
        }
        let revision = if changes_fence { Some(revision) } else { snapshot.revision_of(&fence_key) };
        self.state.send_modify(|state| {
            if !must_wait {
                state.assigned = kept;
            }
            // If the response to a handover was lost, the controllers of those shards may have started again. They
            // must not get the new revision.
            if state.running.is_subset(table.shards_of(&name)) {
                state.fence = revision.map(|revision| Fence { term: self.term, revision });
            }
            state.renew_lease(&name, table, deadline);
        });
        Ok(match (must_wait, is_exiting) {
            (true, _) => Next::Soon,
            (false, true) => Next::Never,
            (false, false) => Next::AfterInterval,
        })
    }

    /// Discards the work of a paused replica that has missed the response to its own handover. Those shards may have
    /// returned since, with changes that this replica has not seen.
    fn end_pause_after_handover(&self, snapshot: &Snapshot) {
        let stored_revision = snapshot.revision_of(&keys::fence(&self.options.name));
        self.state.send_if_modified(|state| {
            let must_discard = !state.has_lease() && state.fence.map(|fence| fence.revision) != stored_revision;
            if must_discard {
                state.drop_lease();
            }
            must_discard
        });
    }

    /// Records a failure of another replica or a pause of this one, and returns whether shards may move for balance.
    fn may_even_out(&mut self, table: &Table) -> bool {
        let now = Instant::now();
        let state = self.state.borrow();
        let has_expired = self.has_joined && !state.has_lease();
        if has_expired || !table.orphaned_since(&state.table).is_empty() {
            self.rebalance_delay.record_failure(now);
        }
        self.rebalance_delay.update(now, runtime::load::current().is_overloaded(), state.node_count)
    }

    async fn read(&mut self) -> Result<Snapshot, Error> {
        let found = self.store.range(&KeyRange::prefix(keys::LEASES_PREFIX), RangeOptions::default()).await?;
        let entries: BTreeMap<_, _> = found.entries.into_iter().map(|entry| (entry.key.clone(), entry)).collect();
        let table = entries.get(&keys::TABLE).map(keys::decode).transpose()?.unwrap_or_default();
        let snapshot = Snapshot { table, entries };
        self.observe(&snapshot);
        Ok(snapshot)
    }

    fn observe(&mut self, snapshot: &Snapshot) {
        let now = Instant::now();
        let gap = now - self.last_read_at;
        self.last_read_at = now;
        // A long gap means that the store was unavailable or this process was frozen. It counts only in part, and the
        // initial ages not at all, so that the replicas do not remove each other after an outage of the store.
        let max_gap = 2 * self.options.heartbeat_interval();
        self.observations.retain(|name, _| snapshot.table.members.contains_key(name));
        for name in snapshot.table.members.keys() {
            let key = keys::heartbeat(name);
            let revision = snapshot.revision_of(&key);
            let Some(seen) = self.observations.get_mut(name) else {
                self.observations.insert(name.clone(), Observation { revision, ..Observation::default() });
                continue;
            };
            if seen.revision == revision {
                seen.silence += gap.min(max_gap);
            } else {
                let arrived_at = revision.and_then(|revision| self.arrivals.time_of(&key, revision));
                let initial_age = now - arrived_at.unwrap_or(now);
                *seen = Observation { revision, silence: Duration::ZERO, initial_age, is_alive: true };
            }
            if gap > max_gap {
                seen.initial_age = Duration::ZERO;
            }
            // The others may have to reconnect after such an outage, so they get a whole lease.
            if gap > self.options.lease_duration {
                seen.silence = Duration::ZERO;
            }
        }
    }

    /// Removes the other replicas whose leases have expired, on the condition that they send no heartbeat meanwhile.
    fn remove_expired(&self, snapshot: &Snapshot, table: &mut Table, txn: &mut Txn) {
        table.members.retain(|name, member| {
            let has_expired = self.observations.get(name).is_some_and(|seen| seen.remaining_lease(member).is_zero());
            if !has_expired || *name == self.options.name {
                return true;
            }
            snapshot.require_unchanged(txn, keys::heartbeat(name));
            txn.ops.extend([Op::Delete { key: keys::heartbeat(name) }, Op::Delete { key: keys::fence(name) }]);
            false
        });
    }

    /// Adds this replica to `table`. If it cannot join now, returns when to try again.
    fn join(&mut self, table: &mut Table, phase: Phase) -> Result<Option<Next>, Error> {
        let options = &self.options;
        if self.has_joined && table.members.contains_key(&options.name) {
            return Err(Error::Replaced(options.name.clone()));
        }
        if self.state.borrow().fence.is_some() {
            tracing::warn!("another replica has taken over this replica's shards; joining again");
            self.term += 1;
            self.stop(None);
        }
        if phase == Phase::Leaving && !self.state.borrow().is_draining {
            return Ok(Some(Next::Never));
        }
        if !self.state.borrow().running.is_empty() {
            return Ok(Some(Next::Soon));
        }
        let member = Member {
            process: self.process.clone(),
            address: options.address.clone(),
            lease_millis: u64::try_from(options.lease_duration.as_millis()).unwrap_or(u64::MAX),
            phase,
            // A restarted replica keeps its shards. The new fence key excludes its previous process.
            shards: table.shards_of(&options.name),
            shared_settings: options.shared_settings.clone(),
            shared_flags: options.shared_flags.clone(),
            exclusive: options.exclusive.clone(),
        };
        for (name, other) in table.members.iter().filter(|(name, _)| **name != options.name) {
            for (flag, value) in member.differing_flags(other) {
                tracing::warn!("the replica {name} has {flag} {value}; pass the same value to all replicas");
            }
            let Some(reason) = member.conflict_with(other) else { continue };
            if self.observations.get(name).is_some_and(|seen| seen.is_alive) {
                return Err(Error::Incompatible { replica: name.clone(), reason: reason.to_owned() });
            }
            // The other replica may be dead. Wait for its next heartbeat, or until its lease expires.
            return Ok(Some(Next::AfterInterval));
        }
        table.members.insert(options.name.clone(), member);
        Ok(None)
    }
}
