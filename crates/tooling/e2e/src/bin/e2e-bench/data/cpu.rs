//! Measures the CPU time of the processes that the benchmark has started, directly or not.

use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::fs;

/// `/proc` reports times in units of `USER_HZ`, which is 100 on every supported architecture.
const MILLISECONDS_PER_TICK: f64 = 10.0;

/// CPU time, in milliseconds.
#[derive(Clone, Copy, Default)]
pub(crate) struct CpuTime {
    pub total: f64,
    /// The time of all processes but the VMMs. It does not depend on whether the guests are emulated.
    pub outside_vms: f64,
}

struct ProcessTime {
    parent: u32,
    ticks: u64,
}

/// Runs `work`, and returns the CPU time that it caused. Processes that start or end meanwhile, such as kubectl and the
/// load generators on the host, do not count.
pub(crate) fn measure<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, CpuTime)> {
    let before = read_processes()?;
    let output = work()?;
    let (after, mut time) = (read_processes()?, CpuTime::default());
    for (pid, process) in &after {
        let mut ancestors = std::iter::successors(Some(process.parent), |pid| Some(after.get(pid)?.parent));
        let Some(earlier) = before.get(pid).filter(|_| ancestors.any(|pid| pid == std::process::id())) else {
            continue;
        };
        let milliseconds = process.ticks.saturating_sub(earlier.ticks) as f64 * MILLISECONDS_PER_TICK;
        time.total += milliseconds;
        if !is_vmm(*pid) {
            time.outside_vms += milliseconds;
        }
    }
    Ok((output, time))
}

/// The CPU time of every process at one moment.
pub(crate) struct Snapshot(BTreeMap<u32, ProcessTime>);

impl Snapshot {
    pub(crate) fn take() -> Result<Self> {
        read_processes().map(Self)
    }

    pub(crate) fn children_of(&self, parent: u32) -> impl Iterator<Item = u32> {
        self.0.iter().filter(move |(_, process)| process.parent == parent).map(|(pid, _)| *pid)
    }

    /// The CPU time of these processes since `earlier`. Fails if one has exited.
    pub(crate) fn milliseconds_since(&self, earlier: &Self, pids: &[u32]) -> Result<f64> {
        let mut ticks = 0;
        for pid in pids {
            let process = self.0.get(pid).with_context(|| format!("process {pid} has exited"))?;
            ticks += process.ticks.saturating_sub(earlier.0.get(pid).map_or(0, |process| process.ticks));
        }
        Ok(ticks as f64 * MILLISECONDS_PER_TICK)
    }
}

fn is_vmm(pid: u32) -> bool {
    let arguments = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    arguments.split(|byte| *byte == 0).any(|argument| argument == b"-smp")
}

/// The CPU time of these processes since their start. Fails if one has been reaped.
pub(crate) fn milliseconds_of(pids: &[u32]) -> Result<f64> {
    let mut ticks = 0;
    for pid in pids {
        ticks += read_process(*pid).with_context(|| format!("process {pid} has exited"))?.ticks;
    }
    Ok(ticks as f64 * MILLISECONDS_PER_TICK)
}

fn read_process(pid: u32) -> Option<ProcessTime> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // These are the fields from the third on. See proc_pid_stat(5).
    let fields: Vec<_> = stat.rsplit_once(')')?.1.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
    let (parent, user_ticks, system_ticks) = (field(4)?, field(14)?, field(15)?);
    Some(ProcessTime { parent: parent.try_into().ok()?, ticks: user_ticks + system_ticks })
}

fn read_processes() -> Result<BTreeMap<u32, ProcessTime>> {
    let read = |entry: fs::DirEntry| {
        let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
        Some((pid, read_process(pid)?))
    };
    Ok(fs::read_dir("/proc")?.flatten().filter_map(read).collect())
}
