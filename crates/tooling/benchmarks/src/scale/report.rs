//! Samples the resource usage of a control plane, and prints the results.

use crate::api::latencies::Latencies;
use crate::process::{cpu_time, memory_kib};
use anyhow::Result;
use controller_runtime::Client;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

const RECONCILE_SECONDS_PREFIX: &str = "socialweb_reconcile_seconds_total{controller=\"";
/// The number of controllers whose time is printed.
const LISTED_CONTROLLERS: usize = 5;

/// Reads the usage of a control plane's processes.
pub(super) struct Sampler {
    /// The name and PID of each process.
    pub(super) processes: Vec<(&'static str, u32)>,
    /// The client for `/metrics`, if the control plane reports the time of its controllers there.
    pub(super) metrics: Option<Client>,
}

impl Sampler {
    pub(super) async fn sample(&self) -> Result<Usage> {
        let mut usage = Usage::default();
        for &(name, pid) in &self.processes {
            let (resident_kib, peak_kib) = (memory_kib(pid, "VmRSS")?, memory_kib(pid, "VmHWM")?);
            usage.processes.push(ProcessUsage { name, cpu: cpu_time(pid)?, resident_kib, peak_kib });
        }
        usage.simulator_cpu = cpu_time(std::process::id())?;
        if let Some(client) = &self.metrics {
            usage.reconcile_seconds = parse_reconcile_seconds(&client.get_text("/metrics").await?);
        }
        Ok(usage)
    }
}

fn parse_reconcile_seconds(metrics: &str) -> BTreeMap<String, f64> {
    let parse_line = |line: &str| {
        let (controller, seconds) = line.strip_prefix(RECONCILE_SECONDS_PREFIX)?.split_once("\"} ")?;
        Some((controller.to_owned(), seconds.parse().ok()?))
    };
    metrics.lines().filter_map(parse_line).collect()
}

#[derive(Clone, Default)]
pub(super) struct Usage {
    processes: Vec<ProcessUsage>,
    /// The CPU time of the benchmark itself, which competes with the control plane.
    simulator_cpu: Duration,
    /// By controller. It includes the time that a reconcile waits.
    reconcile_seconds: BTreeMap<String, f64>,
}

#[derive(Clone)]
struct ProcessUsage {
    name: &'static str,
    cpu: Duration,
    resident_kib: u64,
    peak_kib: u64,
}

impl Usage {
    /// Returns the times since an earlier sample, and the current memory.
    pub(super) fn since(&self, earlier: &Self) -> Self {
        let mut usage = self.clone();
        for (process, before) in usage.processes.iter_mut().zip(&earlier.processes) {
            process.cpu -= before.cpu;
        }
        usage.simulator_cpu -= earlier.simulator_cpu;
        for (controller, seconds) in &mut usage.reconcile_seconds {
            *seconds -= earlier.reconcile_seconds.get(controller).copied().unwrap_or_default();
        }
        usage
    }

    fn cpu_seconds(&self) -> f64 {
        self.processes.iter().map(|process| process.cpu.as_secs_f64()).sum()
    }
}

/// The results of one control plane at one size.
pub(super) struct Measurement {
    /// From the first request until the last Pod has reached its node.
    pub(super) scheduled_after: Duration,
    pub(super) running_after: Duration,
    /// For each Pod, the time from the creation of its Deployment until it ran.
    pub(super) latencies: Vec<Duration>,
    /// The same for the single Pods that were started afterwards.
    pub(super) probe_latencies: Vec<Duration>,
    /// The usage until all Pods ran.
    pub(super) load_usage: Usage,
    /// The usage during `idle_time`, while only the nodes' Leases changed.
    pub(super) idle_usage: Usage,
    pub(super) idle_time: Duration,
}

impl Measurement {
    /// The memory of all processes, once the control plane is idle.
    pub(super) fn resident_mib(&self) -> f64 {
        self.idle_usage.processes.iter().map(|process| mebibytes(process.resident_kib)).sum()
    }

    fn pods(&self) -> f64 {
        self.latencies.len() as f64
    }

    pub(super) fn cpu_millis_per_pod(&self) -> f64 {
        self.load_usage.cpu_seconds() * 1e3 / self.pods()
    }
}

fn mebibytes(kib: u64) -> f64 {
    kib as f64 / 1024.0
}

/// Returns the 50th and the 99th percentile in milliseconds.
fn percentiles(samples: &[Duration]) -> [f64; 2] {
    let mut latencies = Latencies::default();
    latencies.add(samples.iter().copied(), Duration::ZERO);
    [50, 99].map(|percent| latencies.percentile(percent).as_secs_f64() * 1e3)
}

impl fmt::Display for Measurement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (pods, scheduled, running) =
            (self.pods(), self.scheduled_after.as_secs_f64(), self.running_after.as_secs_f64());
        let rate = pods / scheduled;
        writeln!(
            f,
            "  {pods} Pods scheduled in {scheduled:.2} s ({rate:.0} per second), running after {running:.2} s"
        )?;
        let ([p50, p99], [single_p50, single_p99]) = (percentiles(&self.latencies), percentiles(&self.probe_latencies));
        writeln!(f, "  start latency: p50 {p50:.0} ms, p99 {p99:.0} ms")?;
        writeln!(f, "  start latency of a single Pod afterwards: p50 {single_p50:.1} ms, p99 {single_p99:.1} ms")?;
        writeln!(
            f,
            "  {:<24} {:>8} {:>11} {:>13} {:>9}",
            "process", "CPU s", "idle CPU %", "resident MiB", "peak MiB"
        )?;
        for (load, idle) in self.load_usage.processes.iter().zip(&self.idle_usage.processes) {
            let (cpu, idle_percent) = (load.cpu.as_secs_f64(), 100.0 * idle.cpu.div_duration_f64(self.idle_time));
            let (resident, peak) = (mebibytes(idle.resident_kib), mebibytes(idle.peak_kib));
            writeln!(f, "  {:<24} {cpu:>8.2} {idle_percent:>11.1} {resident:>13.0} {peak:>9.0}", load.name)?;
        }
        let (per_pod, simulator) = (self.cpu_millis_per_pod(), self.load_usage.simulator_cpu.as_secs_f64());
        writeln!(f, "  {per_pod:.2} ms of CPU per Pod; the simulated nodes used another {simulator:.2} s")?;
        let mut controllers: Vec<_> = self.load_usage.reconcile_seconds.iter().collect();
        controllers.sort_by(|(_, left), (_, right)| right.total_cmp(left));
        for (controller, seconds) in controllers.into_iter().take(LISTED_CONTROLLERS) {
            writeln!(f, "  {seconds:.2} s in reconciles of {controller}")?;
        }
        Ok(())
    }
}

/// Prints how the costs per Pod have changed from the first size to the second. 1 means linear growth.
pub(super) fn print_growth(title: &str, results: &[Measurement]) {
    let [small, large] = results else { return };
    let ratio = |cost: fn(&Measurement) -> f64| cost(large) / cost(small);
    println!(
        "{title}, with {:.0} times the Pods: {:.2} times the CPU per Pod, {:.2} times the time per Pod, {:.2} times \
         the latency of a single Pod; {:.1} KiB for each further Pod\n",
        ratio(Measurement::pods),
        ratio(Measurement::cpu_millis_per_pod),
        ratio(|result| result.running_after.as_secs_f64() / result.pods()),
        ratio(|result| percentiles(&result.probe_latencies)[0]),
        1024.0 * (large.resident_mib() - small.resident_mib()) / (large.pods() - small.pods()),
    );
}
