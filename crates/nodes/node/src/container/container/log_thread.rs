//! The thread that copies the output of all containers, and each container's share of its CPU time.
//!
//! A write to a log blocks while the kernel throttles dirty pages, and a container can produce lines faster than they
//! are formatted. Neither may delay the agent's runtime, which has one worker on a node with one CPU.

use std::io;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Handle;
use tokio::sync::OnceCell;

/// At this nice value, the thread has a third of the weight of another thread of the agent, or of all Pods together.
const NICE: i32 = 5;
/// A container's log may use this fraction of a CPU. The container's own limit does not cover the agent's work.
const CPU_DIVISOR: u32 = 5;
/// A container that has been quiet can use its share of this period at once.
const BURST_PERIOD: Duration = Duration::from_secs(5);

static RUNTIME: OnceCell<Handle> = OnceCell::const_new();

/// Returns the runtime of the thread, and starts it if necessary.
pub(in crate::container) async fn log_runtime() -> io::Result<&'static Handle> {
    RUNTIME.get_or_try_init(|| async { start() }).await
}

fn start() -> io::Result<Handle> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    std::thread::Builder::new().name("logs".into()).spawn(move || {
        if let Err(error) = rustix::process::setpriority_process(Some(rustix::thread::gettid()), NICE) {
            tracing::warn!(%error, "cannot lower the priority of the log thread");
        }
        runtime.block_on(std::future::pending::<()>());
    })?;
    Ok(handle)
}

/// Returns the CPU time that the calling thread has used.
pub(super) fn thread_cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// The CPU time that one container's log may use.
pub(super) struct CpuBudget {
    /// When the container's share will have covered all time that it has used.
    covered_at: Instant,
}

impl CpuBudget {
    pub(super) fn new(now: Instant) -> Self {
        Self { covered_at: now }
    }

    /// Counts `cpu_time`, and returns how long the container's next output must wait.
    pub(super) fn spend(&mut self, cpu_time: Duration, now: Instant) -> Duration {
        self.covered_at = self.covered_at.max(now) + cpu_time * CPU_DIVISOR;
        self.covered_at.saturating_duration_since(now + BURST_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_flood_gets_a_burst_and_then_a_fifth_of_a_cpu() {
        let chunk_time = Duration::from_millis(10);
        let start = Instant::now();
        let mut budget = CpuBudget::new(start);
        let mut now = start + 3600 * SECOND;
        let end = now + 60 * SECOND;
        let mut used = Duration::ZERO;
        while now < end {
            used += chunk_time;
            now += chunk_time;
            let pause = budget.spend(chunk_time, now);
            assert!(pause.is_zero() || used > SECOND, "a pause after {used:?}");
            now += pause;
        }
        assert!((12 * SECOND..14 * SECOND).contains(&used), "{used:?}");
        assert_eq!(budget.spend(chunk_time, now + SECOND), Duration::ZERO);
    }

    #[tokio::test]
    async fn a_blocked_log_write_does_not_stop_the_agents_runtime() {
        let (started_sender, started) = tokio::sync::oneshot::channel();
        let (release, released) = std::sync::mpsc::channel();
        let write = log_runtime().await.unwrap().spawn(async move {
            started_sender.send(()).unwrap();
            released.recv_timeout(test_support::WAIT_TIMEOUT)
        });
        started.await.unwrap();
        release.send(()).unwrap();
        assert_eq!(write.await.unwrap(), Ok(()));
    }
}
