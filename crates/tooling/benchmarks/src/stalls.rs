//! Detects periods in which the hypervisor does not run one of this machine's virtual CPUs.
//!
//! Hosts often limit a VM's CPU time per 100 ms, and charge its disk I/O to the same quota. A busy VM is then stalled
//! repeatedly for several milliseconds, which a benchmark must not attribute to the server.

use anyhow::{Context, Result, ensure};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The time between two samples. It is long enough that sampling does not disturb the benchmark.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);
/// A gap this long between two samples is a stall, because no ordinary thread can delay the real-time sampler.
const STALL_THRESHOLD: Duration = Duration::from_millis(4);

/// The start and end of a stall.
pub(crate) type Stall = (Instant, Instant);

/// Runs one real-time sampling thread per CPU.
pub(crate) struct StallMonitor {
    stopped: Arc<AtomicBool>,
    samplers: Vec<JoinHandle<Result<Vec<Stall>>>>,
}

impl StallMonitor {
    pub(crate) fn start() -> Result<Self> {
        let stopped = Arc::<AtomicBool>::default();
        let cpu_count = std::thread::available_parallelism()?.get();
        let spawn_sampler = |cpu| {
            let stopped = stopped.clone();
            std::thread::spawn(move || sample_cpu(cpu, &stopped))
        };
        Ok(Self { samplers: (0..cpu_count).map(spawn_sampler).collect(), stopped })
    }

    /// Stops sampling and returns the stalls in chronological order.
    ///
    /// # Errors
    /// If the process lacks permission for real-time scheduling.
    pub(crate) fn stop(self) -> Result<Vec<Stall>> {
        self.stopped.store(true, Ordering::Relaxed);
        let mut stalls = Vec::new();
        for sampler in self.samplers {
            stalls.extend(sampler.join().map_err(|_| anyhow::anyhow!("a sampling thread panicked"))??);
        }
        stalls.sort_unstable();
        Ok(stalls)
    }
}

/// Pins this thread to `cpu` with real-time priority, and records every late wakeup until `stopped` is set.
fn sample_cpu(cpu: usize, stopped: &AtomicBool) -> Result<Vec<Stall>> {
    let thread_id = rustix::thread::gettid().as_raw_nonzero().to_string();
    run_tool("taskset", &["--cpu-list", "--pid", &cpu.to_string(), &thread_id])?;
    run_tool("chrt", &["--fifo", "--pid", "1", &thread_id])?;
    let (mut stalls, mut previous_sample) = (Vec::new(), Instant::now());
    while !stopped.load(Ordering::Relaxed) {
        std::thread::sleep(SAMPLE_INTERVAL);
        let now = Instant::now();
        if now - previous_sample >= STALL_THRESHOLD {
            stalls.push((previous_sample, now));
        }
        previous_sample = now;
    }
    Ok(stalls)
}

/// Runs a tool that changes a thread's CPU affinity or scheduling policy.
fn run_tool(program: &str, arguments: &[&str]) -> Result<()> {
    let status = Command::new(program).args(arguments).stdout(Stdio::null()).stderr(Stdio::null()).status();
    ensure!(status.with_context(|| format!("{program} cannot be started"))?.success(), "{program} failed");
    Ok(())
}
