//! Decides whether the host has room for more machines.
//!
//! A guest gets its memory when it first uses it. The host's available memory therefore includes memory that running
//! machines have been promised, and which a new machine must not get.

use super::{HostProvider, Inner, MachineSlot};
use crate::check;
use crate::sandbox::cgroup;
use compute_api::MachineId;
use os_linux::process::{self, ProcessId};
use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The memory that a machine may use.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Promise {
    /// The machine is suspended or lost.
    #[default]
    None,
    Starting {
        memory_mib: u32,
    },
    Started {
        memory_mib: u32,
        process: ProcessId,
    },
}

impl Promise {
    /// The promise of the same machine, now that it has this VMM.
    pub(super) fn with_process(self, process: Option<ProcessId>) -> Self {
        let Some(process) = process else { return Self::None };
        let memory_mib = match self {
            Self::Starting { memory_mib } | Self::Started { memory_mib, .. } => Some(memory_mib),
            Self::None => guest_memory_mib(&fs::read(format!("/proc/{}/cmdline", process.pid)).unwrap_or_default()),
        };
        memory_mib.map_or(Self::None, |memory_mib| Self::Started { memory_mib, process })
    }

    fn usage(self) -> Option<Usage> {
        match self {
            Self::None => None,
            Self::Starting { memory_mib } => Some(Usage { memory_mib, resident_mib: 0 }),
            Self::Started { memory_mib, process } => {
                let status = fs::read_to_string(format!("/proc/{}/status", process.pid)).ok()?;
                let is_running = process::start_ticks(process.pid).ok()? == Some(process.start_ticks);
                is_running.then(|| Usage { memory_mib, resident_mib: resident_mib(&status) })
            }
        }
    }
}

impl MachineSlot {
    fn current_promise(&self) -> Promise {
        let mut promise = self.promise.lock();
        if let Some((memory_mib, process)) = self.machine.get().and_then(|machine| machine.firecracker_promise()) {
            *promise = Promise::Started { memory_mib, process };
        }
        *promise
    }
}

/// The size of a guest, and the memory that its VMM has.
#[derive(Clone, Copy, Debug)]
struct Usage {
    memory_mib: u32,
    resident_mib: u64,
}

impl HostProvider {
    /// Explains why the host has no room for another machine with this much memory.
    pub fn capacity_obstacle(&self, memory_mib: u32) -> Option<String> {
        self.inner.check_capacity(&self.inner.slots(), &[memory_mib]).err()
    }
}

impl Inner {
    /// Explains why the host cannot run more machines with these amounts of memory.
    pub(super) fn check_capacity(
        &self,
        slots: &BTreeMap<MachineId, Arc<MachineSlot>>,
        memory_mib: &[u32],
    ) -> Result<(), String> {
        let options = &self.options;
        let running = slots.values().filter(|slot| !slot.is_suspended.load(Ordering::Relaxed)).count();
        if running + memory_mib.len() > options.max_machines {
            return Err(format!("this host runs {running} machines, its limit"));
        }
        let machines_mib: u64 = memory_mib.iter().map(|mib| u64::from(*mib) + options.memory_overhead_mib).sum();
        let needed_mib = machines_mib + options.memory_reserve_mib;
        // Read the machines first. A page that a guest takes meanwhile then counts twice, and not never.
        let usages: Vec<Usage> = slots.values().filter_map(|slot| slot.current_promise().usage()).collect();
        let promised_mib = unused_mib(&usages, options.memory_overhead_mib, options.memory_overcommit.max(1.0));
        let available_mib = check::available_memory_mib().into_iter().chain(cgroup::available_memory_mib()).min();
        match available_mib.filter(|available_mib| *available_mib < promised_mib + needed_mib) {
            Some(available_mib) => Err(format!(
                "the host has {available_mib} MiB of memory available, running VMs may take {promised_mib} MiB more, \
                 and {needed_mib} MiB are needed"
            )),
            None => Ok(()),
        }
    }
}

/// The memory that machines have been promised and do not use yet.
fn unused_mib(usages: &[Usage], overhead_mib: u64, overcommit: f64) -> u64 {
    let unused = |usage: &Usage| {
        let reserved_mib = (u64::from(usage.memory_mib) + overhead_mib) as f64 / overcommit;
        (reserved_mib as u64).saturating_sub(usage.resident_mib)
    };
    usages.iter().map(unused).sum()
}

/// Parses the memory of a process that the kernel cannot reclaim from `/proc/PID/status`.
fn resident_mib(status: &str) -> u64 {
    let fields = status.lines().filter_map(|line| line.split_once(':'));
    let unreclaimable = fields.filter(|(name, _)| ["RssAnon", "RssShmem"].contains(name));
    let kibibytes: u64 =
        unreclaimable.filter_map(|(_, value)| value.split_whitespace().next()?.parse::<u64>().ok()).sum();
    kibibytes >> 10
}

/// Finds the size of an adopted guest in QEMU's arguments, which are the same in all releases.
fn guest_memory_mib(command_line: &[u8]) -> Option<u32> {
    let value = command_line.split(|byte| *byte == 0).skip_while(|argument| *argument != b"-m").nth(1)?;
    str::from_utf8(value).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_unused_part_of_a_promise_counts() {
        let usages = [0, 200, 700].map(|resident_mib| Usage { memory_mib: 512, resident_mib });
        assert_eq!(unused_mib(&usages, 128, 1.0), 640 + 440);
        assert_eq!(unused_mib(&usages, 128, 2.0), 320 + 120);
    }

    #[test]
    fn the_size_and_the_use_of_a_process_are_parsed() {
        assert_eq!(resident_mib("VmRSS:\t 9999 kB\nRssAnon:\t 2048 kB\nRssFile:\t 4096 kB\nRssShmem:\t 1024 kB\n"), 3);
        assert_eq!(guest_memory_mib(b"qemu\0-smp\x002\0-m\x00512\0"), Some(512));
        assert_eq!(guest_memory_mib(b""), None);
    }
}
