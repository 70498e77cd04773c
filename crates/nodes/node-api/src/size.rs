//! The size of a node, and the resources that it offers to Pods.
//!
//! The node autoscaler must know a node's allocatable resources before the node exists. They are therefore a function
//! of the machine's nominal size, which the agent reads from [`SIZE_LABEL`], and not of what the guest kernel reports.

use std::collections::BTreeMap;

/// Node label whose value is [`NodeSize::to_label`].
pub const SIZE_LABEL: &str = "socialweb.computer/size";
/// Maximum number of Pods on a node.
pub const MAX_PODS: u32 = 110;

/// Memory for the kernel image, the first four CPUs and the agent.
const BASE_RESERVED_MIB: u64 = 83;
/// A guest of at least this size has memory above 4 GiB, for which Linux allocates bounce buffers.
const HIGH_MEMORY_MIB: u64 = 2816;
const BOUNCE_BUFFER_MIB: u64 = 64;
/// File system metadata takes up to 5% of the disk, and the agent evicts Pods when less than 10% is free.
const ALLOCATABLE_DISK_PERCENT: u64 = 85;

/// The nominal size of a node's machine.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeSize {
    /// Virtual CPUs.
    pub cpus: u32,
    /// Memory size, in MiB.
    pub memory_mib: u32,
    /// Disk size, in MiB.
    pub disk_mib: u32,
}

impl NodeSize {
    /// The Node's `status.allocatable`.
    pub fn allocatable(self) -> BTreeMap<&'static str, String> {
        let memory_mib = u64::from(self.memory_mib);
        // The kernel needs 64 bytes per 4 KiB page, and about 1 MiB per further CPU.
        let mut reserved_mib = BASE_RESERVED_MIB + memory_mib / 64 + u64::from(self.cpus.saturating_sub(4));
        if memory_mib >= HIGH_MEMORY_MIB {
            reserved_mib += BOUNCE_BUFFER_MIB + memory_mib / 256;
        }
        BTreeMap::from([
            ("cpu", self.cpus.to_string()),
            ("memory", format!("{}Mi", memory_mib.saturating_sub(reserved_mib))),
            ("ephemeral-storage", format!("{}Mi", u64::from(self.disk_mib) * ALLOCATABLE_DISK_PERCENT / 100)),
            ("pods", MAX_PODS.to_string()),
        ])
    }

    /// Formats the size as a label value, such as `1cpu-512Mi-20480Mi`.
    pub fn to_label(self) -> String {
        format!("{}cpu-{}Mi-{}Mi", self.cpus, self.memory_mib, self.disk_mib)
    }

    /// Parses the output of [`to_label`](Self::to_label).
    pub fn from_label(value: &str) -> Option<Self> {
        let (cpus, rest) = value.split_once("cpu-")?;
        let (memory_mib, disk_mib) = rest.strip_suffix("Mi")?.split_once("Mi-")?;
        Some(Self { cpus: cpus.parse().ok()?, memory_mib: memory_mib.parse().ok()?, disk_mib: disk_mib.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_label_determines_the_allocatable_resources() {
        let size = NodeSize::from_label("1cpu-512Mi-20480Mi").unwrap();
        assert_eq!(size.to_label(), "1cpu-512Mi-20480Mi");
        assert_eq!(size.allocatable().into_values().collect::<Vec<_>>(), ["1", "17408Mi", "421Mi", "110"]);
        assert_eq!(NodeSize::from_label("large"), None);
    }
}
