//! Work that takes a processor for long, such as compiling what a cluster brings: it is done beside the threads that
//! answer requests, a few pieces at once, and those of every cluster in their turn.

use crate::flow::{Gate, Party};
use apimachinery::status::ApiError;
use std::time::Duration;

/// What is done beside the answering of requests.
#[derive(Debug)]
pub(crate) struct Workbench {
    gate: Gate,
    /// Up to here, work is done at once: it takes no longer than to wait for a turn.
    small_bytes: usize,
}

impl Workbench {
    /// Room for so many pieces of work at once, and for so many others to wait, for as long as `patience`.
    pub(crate) fn new(seats: usize, places: usize, patience: Duration, small_bytes: usize) -> Self {
        Self { gate: Gate::new(seats, places, patience), small_bytes }
    }

    /// Does `work` on so many bytes for a cluster. Once it has begun, it goes on to its end, whether somebody still waits
    /// for it or not: what others need of it, it must put where they find it.
    ///
    /// # Errors
    /// 429 when too much is to be done already.
    pub(crate) async fn work<T: Send + 'static>(
        &self,
        cluster: &str,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        if bytes <= self.small_bytes {
            return Ok(work());
        }
        let pass = self.gate.enter(Party::cluster(cluster)).await?;
        let working = runtime::spawn_blocking(move || {
            let _pass = pass;
            work()
        });
        working.await.map_err(|_| ApiError::internal("the server could not do what the request needs"))
    }
}

#[cfg(test)]
mod tests {
    //! Who waits for whom.

    use super::*;
    use std::sync::mpsc;

    #[tokio::test]
    async fn large_work_holds_up_nobody_but_its_own_cluster() {
        let bench = Workbench::new(2, 8, Duration::from_millis(50), 10);
        let (go_on, told) = mpsc::channel::<()>();
        let long = bench.work("a", 11, move || told.recv().is_ok());
        let others = async {
            // On the only thread that answers requests.
            assert_eq!(bench.work("a", 10, || 1).await, Ok(1), "small work does not wait");
            assert_eq!(bench.work("b", 11, || 2).await, Ok(2), "nor does another cluster");
            assert_eq!(bench.work("a", 11, || 3).await.unwrap_err().code, 429);
            go_on.send(()).unwrap();
        };
        let (done, ()) = tokio::join!(long, others);
        assert_eq!(done, Ok(true));
        assert_eq!(bench.work("a", 11, || 3).await, Ok(3));
    }
}
