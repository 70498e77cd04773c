//! Runs CPU-heavy work, such as compiling CRDs and policies, on blocking threads.

use super::limiter::{ConcurrencyLimiter, FlowKey};
use super::offload;
use apimachinery::status::ApiError;
use std::time::Duration;

/// Limits the number of concurrent jobs, and queues them fairly between accounts and then between their clusters.
#[derive(Clone, Debug)]
pub(crate) struct FairExecutor {
    limiter: ConcurrencyLimiter,
    /// The permits of expensive requests. See [`offload`].
    requests: ConcurrencyLimiter,
    /// Jobs up to this input size start at once, because queueing would cost more than the job.
    max_inline_bytes: usize,
}

impl FairExecutor {
    /// Creates an executor that runs at most `seats` jobs, and twice as many expensive requests, concurrently.
    pub(crate) fn new(seats: usize, queue_slots: usize, queue_timeout: Duration, max_inline_bytes: usize) -> Self {
        let limiter = |seats| ConcurrencyLimiter::new(seats, queue_slots, queue_timeout);
        Self { limiter: limiter(seats), requests: limiter(seats.saturating_mul(2)), max_inline_bytes }
    }

    /// Runs a request, which can use [`offload`] to leave its worker.
    pub(crate) fn serve<F: Future + Unpin>(
        &self,
        cluster: String,
        task: offload::Task,
        request: F,
    ) -> impl Future<Output = F::Output> {
        offload::scope(&self.requests, cluster, task, request)
    }

    /// Runs `work`, whose input size is `input_bytes`, on behalf of `cluster`.
    ///
    /// A started job finishes even if the caller is cancelled, so it should cache its own result if other requests need
    /// it.
    ///
    /// # Errors
    /// 429 if the queue is full or the wait times out.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        cluster: &str,
        input_bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        if input_bytes <= self.max_inline_bytes {
            return Ok(offload::off_worker(work));
        }
        let permit = self.limiter.acquire(FlowKey::cluster(cluster)).await?;
        let task = runtime::spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        task.await.map_err(|_| ApiError::internal("a background job of the request failed"))
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn a_large_job_blocks_only_its_own_cluster() {
        // Two jobs can run at once, but only one per cluster. Jobs with up to 10 bytes of input run inline.
        let executor = FairExecutor::new(2, 8, Duration::from_millis(50), 10);
        let (release, released) = mpsc::channel::<()>();
        let long_job = executor.run("a", 11, move || released.recv().is_ok());
        let others = async {
            // These run while the long job is blocked, although the runtime has only one thread.
            assert_eq!(executor.run("a", 10, || 1).await, Ok(1), "a small job should not wait");
            assert_eq!(executor.run("b", 11, || 2).await, Ok(2), "another cluster's job should not wait");
            assert_eq!(executor.run("a", 11, || 3).await.unwrap_err().code, 429);
            release.send(()).unwrap();
        };
        let (done, ()) = tokio::join!(long_job, others);
        assert_eq!(done, Ok(true));
        assert_eq!(executor.run("a", 11, || 3).await, Ok(3));
    }
}
