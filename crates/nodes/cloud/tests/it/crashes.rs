//! Ends a provider before and after each of its writes to the store, the vault and the cloud.

use crate::support::{Setup, request};
use async_trait::async_trait;
use cloud::{Cloud, Driver, Limits, Vm, VmSpec};
use compute_api::NodeProvider as _;
use compute_api::pricing::Offering;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use store::{Commit, Entry, Error, KeyRange, RangeOptions, RangeResult, Revision, Store, Txn, WatchStream};
use tokio::sync::Notify;

/// A store and a cloud that stop for ever at one step.
struct Crashing {
    store: Arc<dyn Store>,
    cloud: Arc<dyn Cloud>,
    steps_left: AtomicI64,
    crashed: Notify,
}

impl Crashing {
    async fn step(&self) {
        if self.steps_left.fetch_sub(1, Ordering::SeqCst) == 0 {
            self.crashed.notify_one();
            std::future::pending::<()>().await;
        }
    }

    async fn write<T>(&self, effect: impl Future<Output = T>) -> T {
        self.step().await;
        let result = effect.await;
        self.step().await;
        result
    }
}

#[async_trait]
impl Store for Crashing {
    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error> {
        self.store.get(key, at).await
    }

    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        self.store.range(range, options).await
    }

    async fn commit(&self, txn: Txn) -> Result<Commit, Error> {
        self.write(self.store.commit(txn)).await
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, Error> {
        self.store.watch(range, after).await
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.store.compact(revision).await
    }

    fn revision(&self) -> Revision {
        self.store.revision()
    }

    fn compacted(&self) -> Revision {
        self.store.compacted()
    }
}

#[async_trait]
impl Cloud for Crashing {
    async fn offerings(&self) -> Result<Vec<Offering>, cloud::Error> {
        self.cloud.offerings().await
    }

    async fn create(&self, spec: &VmSpec) -> Result<String, cloud::Error> {
        self.write(self.cloud.create(spec)).await
    }

    async fn list(&self) -> Result<Vec<Vm>, cloud::Error> {
        self.cloud.list().await
    }

    async fn delete(&self, id: &str) -> Result<(), cloud::Error> {
        self.write(self.cloud.delete(id)).await
    }
}

/// DigitalOcean would accept a second VM with the same name.
#[tokio::test]
async fn no_crash_leaks_a_vm_or_creates_it_twice() {
    for step in 0.. {
        let mut setup = Setup::new(Driver::DigitalOcean).await;
        setup.options.limits = Limits::new(Some(1), None).unwrap();
        setup.simulator.set_sold_out(&["small"]);
        let crashing = Arc::new(Crashing {
            store: setup.store.clone(),
            cloud: setup.cloud.clone(),
            steps_left: AtomicI64::new(step),
            crashed: Notify::new(),
        });
        let nodes = setup.open_on(crashing.clone(), crashing.clone()).await;
        let request = request("node");
        let is_claim_deleted = AtomicBool::new(false);
        let lifetime = async {
            nodes.provision(&request, &Default::default()).await.unwrap();
            nodes.joined(&request.id).await;
            is_claim_deleted.store(true, Ordering::SeqCst);
            nodes.release(&request.id).await.unwrap();
        };
        tokio::select! {
            () = lifetime => {
                assert!(step > 25, "the provider has only {step} steps");
                return;
            }
            () = crashing.crashed.notified() => {}
        }

        let successor = setup.start().await;
        if !is_claim_deleted.load(Ordering::SeqCst) {
            successor.nodes.provision(&request, &Default::default()).await.unwrap();
            let other = successor.nodes.provision(&crate::support::request("other"), &Default::default()).await;
            assert!(other.is_err(), "step {step} has exceeded the cap");
            successor.settled_state(&request.id).await;
        }
        successor.release(&request.id).await;
        assert!(setup.simulator.history().len() <= 1, "step {step} has created two VMs");
        assert!(setup.simulator.vms().is_empty(), "step {step} has leaked a VM");
        assert_eq!(successor.nodes.list().await, Ok(Vec::new()), "step {step}");
        assert_eq!(setup.store.count(&KeyRange::prefix("vault/cloud/"), None).await, Ok(0), "step {step}");
    }
}
