//! Runs several replicas on one in-memory store, with paused time.

mod leases;
mod machines;
mod overload;

use crate::{Options, PeerTables, Replica, Shard, Shards, Supervisor, Workload};
use async_trait::async_trait;
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use runtime::{BoxError, Shutdown, TaskPolicy, TaskSet};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::{Commit, Entry, Error, KeyRange, Op, RangeOptions, RangeResult, Revision, Store, Txn, WatchStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// One replica's connection to the store. While it is down, calls wait, as they would in a network partition.
struct Link {
    store: Arc<store::Memory>,
    is_up: watch::Sender<bool>,
}

impl Link {
    async fn wait(&self) -> &dyn Store {
        sleep(Duration::from_millis(3)).await;
        self.is_up.subscribe().wait_for(|is_up| *is_up).await.unwrap();
        &*self.store
    }
}

#[async_trait]
impl Store for Link {
    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error> {
        self.wait().await.get(key, at).await
    }

    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        self.wait().await.range(range, options).await
    }

    /// The link can fail between the commit and its response.
    async fn commit(&self, txn: Txn) -> Result<Commit, Error> {
        let outcome = self.wait().await.commit(txn).await;
        self.wait().await;
        outcome
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, Error> {
        let watch = self.wait().await.watch(range, after).await?;
        let is_up = self.is_up.subscribe();
        Ok(Box::pin(watch.then(move |item| {
            let mut is_up = is_up.clone();
            async move {
                is_up.wait_for(|is_up| *is_up).await.map_err(|_| Error::Closed)?;
                item
            }
        })))
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.wait().await.compact(revision).await
    }

    fn revision(&self) -> Revision {
        self.store.revision()
    }

    fn compacted(&self) -> Revision {
        self.store.compacted()
    }
}

fn put(key: &str) -> Txn {
    Txn { conditions: Vec::new(), ops: vec![Op::Put { key: key.to_owned().into(), value: "".into() }] }
}

/// The revision, the replica and the shards of each acknowledged write of a controller.
type Writes = Arc<Mutex<Vec<(Revision, String, Shards)>>>;

/// A controller that writes continuously.
struct Writer {
    replica: Replica,
    writes: Writes,
    /// Locked during each write.
    shards: Arc<tokio::sync::Mutex<Shards>>,
    starts: Arc<Mutex<usize>>,
    growth: Arc<Mutex<Vec<Shards>>>,
}

#[async_trait]
impl Workload for Writer {
    async fn start(&mut self, shards: Shards, tasks: &mut TaskSet) -> Result<(), BoxError> {
        *self.starts.lock() += 1;
        *self.shards.lock().await = shards;
        let (replica, writes, shards) = (self.replica.clone(), self.writes.clone(), self.shards.clone());
        // It ignores the shutdown signal, so the supervisor must abort it.
        tasks.spawn("writer", TaskPolicy::Fail, move || {
            let (replica, writes, shards) = (replica.clone(), writes.clone(), shards.clone());
            async move {
                loop {
                    let shards = shards.lock().await;
                    if let Ok(Commit::Done { revision }) = replica.store().commit(put("data")).await {
                        writes.lock().push((revision, replica.options().name.clone(), *shards));
                    }
                    drop(shards);
                    sleep(Duration::from_millis(200)).await;
                }
            }
        });
        Ok(())
    }

    async fn shrink(&mut self, shards: Shards) -> Result<(), BoxError> {
        *self.shards.lock().await = shards;
        Ok(())
    }

    async fn stop(&mut self) {}

    async fn grow(&mut self, shards: Shards) -> Result<(), BoxError> {
        self.growth.lock().push(shards);
        *self.shards.lock().await = shards;
        Ok(())
    }
}

/// The replicas that respond to the others, by address.
#[derive(Default)]
struct Peers(Mutex<BTreeMap<String, Replica>>);

#[async_trait]
impl PeerTables for Peers {
    async fn lists_process(&self, address: &str, process: &str) -> Option<bool> {
        self.0.lock().get(address).map(|replica| replica.lists_process(process))
    }
}

#[derive(Default)]
struct Network {
    peers: Arc<Peers>,
    store: Arc<store::Memory>,
    writes: Writes,
}

struct Process {
    replica: Replica,
    link: Arc<Link>,
    shutdown: Shutdown,
    /// How often the workload has been started.
    starts: Arc<Mutex<usize>>,
    /// The argument of each call of [`Workload::grow`].
    growth: Arc<Mutex<Vec<Shards>>>,
    supervisor: JoinHandle<Result<(), BoxError>>,
}

impl Network {
    async fn start(&self, name: &str) -> Process {
        self.start_with(Options::new(name, name)).await.unwrap()
    }

    async fn start_with(&self, options: Options) -> Result<Process, crate::Error> {
        let link = Arc::new(Link { store: self.store.clone(), is_up: watch::Sender::new(true) });
        let (replica, shutdown) = (Replica::join(link.clone(), options).await?, Shutdown::new());
        self.peers.0.lock().insert(replica.options().address.clone(), replica.clone());
        let (checked, peers) = (replica.clone(), self.peers.clone());
        runtime::spawn(async move { checked.check_pauses(&*peers).await });
        let starts = Arc::<Mutex<usize>>::default();
        let growth = Arc::<Mutex<Vec<Shards>>>::default();
        let writer = Box::new(Writer {
            replica: replica.clone(),
            writes: self.writes.clone(),
            shards: Arc::default(),
            starts: starts.clone(),
            growth: growth.clone(),
        });
        let supervisor = Supervisor::start(replica.clone(), writer, shutdown.clone()).await.unwrap();
        Ok(Process { replica, link, shutdown, starts, growth, supervisor: runtime::spawn(supervisor.run()) })
    }
}

impl Process {
    fn set_connected(&self, is_up: bool) {
        self.link.is_up.send_replace(is_up);
    }

    fn running(&self) -> Shards {
        self.replica.state().borrow().running
    }

    /// The name of a cluster whose controllers run in this process.
    fn own_cluster(&self) -> String {
        (0..10_000).map(|number| format!("c{number}")).find(|name| self.running().contains(Shard::of(name))).unwrap()
    }
}

/// Returns the time that it took for `condition` to hold.
async fn until(description: &str, condition: impl Fn() -> bool) -> Duration {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < Duration::from_secs(60), "timed out waiting for {description}");
        sleep(Duration::from_millis(20)).await;
    }
    started.elapsed()
}

async fn until_balanced(processes: &[&Process]) -> Duration {
    let is_balanced = || {
        let counts = || processes.iter().map(|process| process.running().len());
        let all = processes.iter().fold(Shards::NONE, |all, process| all | process.running());
        all == Shards::ALL && counts().sum::<usize>() == 64 && counts().max().unwrap() - counts().min().unwrap() <= 1
    };
    until("an even distribution", is_balanced).await
}
