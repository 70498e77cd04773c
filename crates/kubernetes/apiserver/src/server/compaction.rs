//! Compacts the store's history by age, as kube-apiserver does. The store also limits the history's size.

use crate::storage::selection::HISTORY_RETENTION;
use store::Store;

/// Periodically discards the history that precedes the previous run. Never returns.
pub(super) async fn run(store: &dyn Store) {
    loop {
        let revision = store.revision();
        tokio::time::sleep(HISTORY_RETENTION).await;
        if revision > store.compacted()
            && let Err(error) = store.compact(revision).await
        {
            tracing::warn!(error = runtime::error_chain(&error), "failed to compact the store");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use store::{Op, Txn};

    #[tokio::test(start_paused = true)]
    async fn only_old_revisions_are_compacted() {
        let store = store::Memory::default();
        let write =
            || store.commit(Txn { conditions: vec![], ops: vec![Op::Put { key: "k".into(), value: "v".into() }] });
        write().await.unwrap();
        let old_revision = store.revision();
        let write_before_the_first_run = async {
            tokio::time::sleep(HISTORY_RETENTION / 2).await;
            write().await.unwrap();
            tokio::time::sleep(HISTORY_RETENTION).await;
        };
        tokio::select! { () = run(&store) => {}, () = write_before_the_first_run => {} }
        assert_eq!(store.compacted(), old_revision);
    }
}
