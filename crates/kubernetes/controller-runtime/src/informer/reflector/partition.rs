//! The reflector's part of a change of the [`Partition`](crate::Partition).

use super::Reflector;

impl Reflector {
    /// Requests a new list now, and returns a future for its completion. The future never completes after shutdown.
    pub(in crate::informer) fn list_again(&self) -> impl Future<Output = ()> + use<> {
        let mut request = 0;
        self.requested_lists.send_modify(|requests| {
            *requests += 1;
            request = *requests;
        });
        let mut finished = self.finished_lists.subscribe();
        async move {
            if finished.wait_for(|finished| *finished >= request).await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    pub(in crate::informer) async fn evict_outside_partition(&self) {
        // This waits for a list that has filtered its objects by the previous partition.
        let _guard = self.update_lock.write().await;
        self.objects.retain(&|key, object| self.gate.contains_object(&key.cluster, object));
        self.partition_shrunk.notify_one();
    }
}
