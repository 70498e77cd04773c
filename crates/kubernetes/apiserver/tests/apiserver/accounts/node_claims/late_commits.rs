//! Tests the registration of a node whose claim changes while the commit is delayed.

use super::*;
use async_trait::async_trait;
use runtime::Shutdown;
use store::{Commit, Entry, Error, KeyRange, Op, RangeOptions, RangeResult, Revision, Store, Txn, WatchStream};

/// Delays the writes of Nodes until `resumed` is triggered.
#[derive(Default)]
struct DelayingStore {
    inner: store::Memory,
    delayed: Shutdown,
    resumed: Shutdown,
    finished: Shutdown,
}

#[async_trait]
impl Store for DelayingStore {
    async fn commit(&self, txn: Txn) -> Result<Commit, Error> {
        let writes_node = |op: &Op| matches!(op, Op::Put { key, .. } if key.starts_with(b"r/core/nodes/"));
        if !txn.ops.iter().any(writes_node) {
            return self.inner.commit(txn).await;
        }
        self.delayed.trigger();
        self.resumed.triggered().await;
        let result = self.inner.commit(txn).await;
        self.finished.trigger();
        result
    }

    fn revision(&self) -> Revision {
        self.inner.revision()
    }

    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error> {
        self.inner.get(key, at).await
    }

    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        self.inner.range(range, options).await
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, Error> {
        self.inner.watch(range, after).await
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.inner.compact(revision).await
    }

    fn compacted(&self) -> Revision {
        self.inner.compacted()
    }
}

#[tokio::test]
async fn a_delayed_registration_stores_a_node_only_if_its_claim_is_still_live() {
    for (phase, expected) in [("Joined", 200), ("Failed", 404), ("Releasing", 404)] {
        let delays = Arc::new(DelayingStore::default());
        let store: Arc<dyn Store> = delays.clone();
        let env = start_with(builder_for_nodes(&store).await).await;
        let cluster = create_cluster(&env, ALICE, "ci").await;
        create_claim(&env, &cluster).await;
        set_claim_status(&env, json!({"phase": "Provisioning", "provider": "local"})).await;
        let credential = join_node(&env, &cluster).await;
        let node = controller_runtime::Client::new(Arc::new(env.with_certificate(&credential)), cluster.as_str());
        let object = named(NODE);
        let change_claim = async {
            delays.delayed.triggered().await;
            set_claim_status(&env, json!({"phase": phase})).await;
            delays.resumed.trigger();
            delays.finished.triggered().await;
        };
        let both = Box::pin(futures_util::future::join(node.post_json(NODES, &object), change_claim));
        let (registered, ()): (Result<Value, _>, ()) =
            tokio::time::timeout(test_support::WAIT_TIMEOUT, both).await.unwrap();
        assert_eq!(registered.is_ok(), expected == 200, "{phase}: {registered:?}");
        get(&controller(&env), &format!("/clusters/{cluster}{NODES}/{NODE}")).await.expect(expected);
    }
}
