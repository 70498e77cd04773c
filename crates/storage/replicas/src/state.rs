//! The state that the tasks of one replica share.

use crate::pause::Pause;
use crate::{Error, Phase, Shard, Shards, Table};
use runtime::Shutdown;
use std::sync::Arc;
use store::Revision;
use tokio::time::Instant;

/// Where the requests for a shard go.
#[derive(Clone, Debug)]
pub struct Route {
    /// Distinguishes this route from all earlier ones in the process.
    pub id: u64,
    /// The owner's address, or `None` if this replica is the owner.
    pub remote: Option<Arc<str>>,
    /// Triggered when the shard moves, or this replica gives up its shards after its lease has expired.
    pub ended: Shutdown,
}

/// The condition that the replica's transactions carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fence {
    /// Increases each time that the replica finds itself removed from the table.
    pub(crate) term: u64,
    /// The revision of the fence key.
    pub(crate) revision: Revision,
}

impl Route {
    /// The route of every shard on a server without replicas. It never ends.
    pub fn unshared() -> Self {
        Self { id: 0, remote: None, ended: Shutdown::new() }
    }
}

#[derive(Debug)]
pub(crate) struct State {
    /// The stage that the replica announces in its next heartbeat.
    pub(crate) phase: Phase,
    /// Whether the replica stays in the table in the phase `Leaving`.
    pub(crate) is_draining: bool,
    /// The shards that have VMs on this host.
    pub(crate) pinned: Shards,
    /// The shards whose controllers should run.
    pub(crate) assigned: Shards,
    /// The shards whose controllers may be running. The supervisor sets it before it starts them, and clears it after
    /// they have stopped.
    pub(crate) running: Shards,
    /// The shards that this replica has received from a failed one, and that are not running yet.
    pub(crate) orphaned: Shards,
    /// The number of nodes in the running shards.
    pub(crate) node_count: usize,
    /// `None` while the replica is not in the table.
    pub(crate) fence: Option<Fence>,
    /// `None` if the lease has expired.
    pub(crate) lease_deadline: Option<Instant>,
    /// Set while the replica keeps its work without a lease.
    pub(crate) pause: Option<Pause>,
    /// The number of pauses so far.
    pub(crate) pause_count: u64,
    /// The table at the last heartbeat.
    pub(crate) table: Arc<Table>,
    /// Set if the replica cannot continue.
    pub(crate) failure: Option<Error>,
    /// By shard number.
    routes: Vec<Option<Route>>,
    /// A local route that lasts until [`Self::drop_lease`].
    own_route: Option<Route>,
    last_route_id: u64,
}

impl State {
    pub(crate) fn new() -> Self {
        Self {
            phase: Phase::Starting,
            is_draining: false,
            pinned: Shards::NONE,
            assigned: Shards::NONE,
            running: Shards::NONE,
            orphaned: Shards::NONE,
            node_count: 0,
            fence: None,
            lease_deadline: None,
            pause: None,
            pause_count: 0,
            table: Arc::default(),
            failure: None,
            routes: vec![None; Shard::COUNT.into()],
            own_route: None,
            last_route_id: 0,
        }
    }

    /// Reads the clock, because a process that was frozen may serve a request before any of its timers fire.
    pub(crate) fn has_lease(&self) -> bool {
        self.lease_deadline.is_some_and(|deadline| Instant::now() < deadline)
    }

    /// The route of a shard or, without one, the route to this replica.
    pub(crate) fn route(&self, shard: Option<Shard>) -> Option<Route> {
        let route = shard.map_or(&self.own_route, |shard| &self.routes[shard.index()]);
        route.clone().filter(|_| self.has_lease())
    }

    /// The signal that the work under the current lease must stop, or `None` if there is no valid lease.
    pub(crate) fn lease_ended(&self) -> Option<Shutdown> {
        self.route(None).map(|route| route.ended)
    }

    /// Records a successful heartbeat of the replica `name`.
    pub(crate) fn renew_lease(&mut self, name: &str, table: Table, deadline: Instant) {
        if self.own_route.is_none() {
            self.own_route = Some(self.new_route(None));
        }
        for shard in Shards::ALL.iter() {
            let previous = self.table.owner(shard).map(|(_, member)| &member.process);
            let owner = table.owner(shard);
            if self.routes[shard.index()].is_none() || previous != owner.map(|(_, member)| &member.process) {
                let remote = owner.map(|(owner, member)| (owner != name).then(|| member.address.as_str().into()));
                let route = remote.map(|remote| self.new_route(remote));
                end(std::mem::replace(&mut self.routes[shard.index()], route));
            }
        }
        let waiting = table.shards_of(name) - self.running;
        self.orphaned = (self.orphaned | table.orphaned_since(&self.table)) & waiting;
        if self.pause.take().is_some() {
            tracing::info!("this replica has renewed its lease, and continues with its shards");
        }
        self.lease_deadline = Some(deadline);
        self.table = Arc::new(table);
    }

    /// Ends all routes and tells the supervisor to stop the controllers.
    pub(crate) fn drop_lease(&mut self) {
        self.lease_deadline = None;
        self.pause = None;
        self.assigned = Shards::NONE;
        self.routes.iter_mut().chain([&mut self.own_route]).for_each(|route| end(route.take()));
    }

    fn new_route(&mut self, remote: Option<Arc<str>>) -> Route {
        self.last_route_id += 1;
        Route { id: self.last_route_id, remote, ended: Shutdown::new() }
    }
}

fn end(route: Option<Route>) {
    if let Some(route) = route {
        route.ended.trigger();
    }
}
