//! Reads the counters and limits of a cgroup, for the kubelet's metrics.

use super::cgroup::{self, Usage, read_or_empty, stat_value};
use std::path::Path;

/// The counters and limits of a cgroup. The counters of a missing controller are zero.
#[derive(Clone, Debug, Default)]
pub(crate) struct Counters {
    /// The absolute path within the cgroup file system.
    pub(crate) path: String,
    pub(crate) usage: Usage,
    /// The content of `cpu.stat`.
    pub(crate) cpu: FlatKeyed,
    /// The content of `memory.stat`.
    pub(crate) memory: FlatKeyed,
    /// The content of `memory.events`.
    pub(crate) memory_events: FlatKeyed,
    pub(crate) memory_peak_bytes: Option<u64>,
    pub(crate) memory_limit_bytes: Option<u64>,
    pub(crate) cpu_weight: Option<u64>,
    pub(crate) cpu_quota_microseconds: Option<u64>,
    pub(crate) cpu_period_microseconds: Option<u64>,
    /// The number of processes, without those of descendant cgroups.
    pub(crate) processes: u64,
    pub(crate) disks: Vec<DiskCounters>,
}

/// The content of a cgroup file that has a key and a number on each line.
#[derive(Clone, Debug, Default)]
pub(crate) struct FlatKeyed(pub(crate) String);

impl FlatKeyed {
    /// Returns the number of a key, or zero if the key is missing.
    pub(crate) fn get(&self, key: &str) -> u64 {
        stat_value(&self.0, key)
    }
}

/// The I/O of a cgroup on one block device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskCounters {
    /// The device's path, such as `/dev/vda`.
    pub(crate) device: String,
    pub(crate) read_bytes: u64,
    pub(crate) written_bytes: u64,
    pub(crate) reads: u64,
    pub(crate) writes: u64,
}

impl Counters {
    /// Reads the cgroup in `directory`, which is at or below `cgroup_mount`. Blocks.
    pub(crate) fn read(cgroup_mount: &Path, directory: &Path) -> Self {
        let read = |file: &str| read_or_empty(&directory.join(file));
        // An absent limit is the word `max`.
        let number = |file: &str| read(file).trim().parse::<u64>().ok();
        let cpu_max = read("cpu.max");
        let mut cpu_max = cpu_max.split_whitespace().map(|word| word.parse::<u64>().ok());
        Self {
            path: format!("/{}", directory.strip_prefix(cgroup_mount).unwrap_or(directory).display()),
            usage: cgroup::read_usage(directory),
            cpu: FlatKeyed(read("cpu.stat")),
            memory: FlatKeyed(read("memory.stat")),
            memory_events: FlatKeyed(read("memory.events")),
            memory_peak_bytes: number("memory.peak"),
            memory_limit_bytes: number("memory.max"),
            cpu_weight: number("cpu.weight"),
            cpu_quota_microseconds: cpu_max.next().flatten(),
            cpu_period_microseconds: cpu_max.next().flatten(),
            processes: read("cgroup.procs").lines().count() as u64,
            disks: read("io.stat").lines().filter_map(parse_disk).collect(),
        }
    }
}

/// Parses a line of `io.stat`, such as `254:0 rbytes=1 wbytes=2 rios=3 wios=4`.
fn parse_disk(line: &str) -> Option<DiskCounters> {
    let value = |key: &str| line.split(' ').find_map(|pair| pair.strip_prefix(key)?.parse::<u64>().ok());
    Some(DiskCounters {
        read_bytes: value("rbytes=")?,
        written_bytes: value("wbytes=")?,
        reads: value("rios=")?,
        writes: value("wios=")?,
        device: device_path(line.split(' ').next()?),
    })
}

/// Returns the path of the block device with the number `major:minor`, or that number if there is no such device.
pub(crate) fn device_path(number: &str) -> String {
    let target = std::fs::read_link(Path::new("/sys/dev/block").join(number)).unwrap_or_default();
    target.file_name().map_or_else(|| number.to_owned(), |name| format!("/dev/{}", name.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_and_limits_are_read_from_the_cgroup_files() {
        let mount = tempfile::tempdir().unwrap();
        let directory = mount.path().join("pods/a");
        std::fs::create_dir_all(&directory).unwrap();
        for (file, content) in [
            ("cpu.stat", "usage_usec 7\nnr_throttled 3\n"),
            ("cpu.max", "max 100000\n"),
            ("memory.max", "4096\n"),
            ("cgroup.procs", "10\n11\n"),
            ("io.stat", "4000:1 rbytes=1 wbytes=2 rios=3 wios=4 dbytes=5 dios=6\n4000:2 \n"),
        ] {
            std::fs::write(directory.join(file), content).unwrap();
        }
        let counters = Counters::read(mount.path(), &directory);
        assert_eq!(counters.path, "/pods/a");
        assert_eq!((counters.usage.cpu_nanoseconds, counters.cpu.get("nr_throttled")), (7000, 3));
        assert_eq!((counters.cpu_quota_microseconds, counters.cpu_period_microseconds), (None, Some(100_000)));
        assert_eq!(
            (counters.memory_limit_bytes, counters.memory_peak_bytes, counters.processes),
            (Some(4096), None, 2)
        );
        let disk = DiskCounters { device: "4000:1".into(), read_bytes: 1, written_bytes: 2, reads: 3, writes: 4 };
        assert_eq!(counters.disks, [disk]);
        assert_eq!(Counters::read(mount.path(), mount.path()).path, "/");
    }
}
