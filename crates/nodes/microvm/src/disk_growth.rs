//! Finds out whether a node's machine is filling the host's disk.
//!
//! A node's disk and its volumes are sparse files that together may exceed the host's disk. Once that is full, QEMU pauses
//! every machine that writes. The machine that causes a shortage is therefore paused earlier, which leaves the remaining
//! space to the other machines and the store.

use crate::files;
use crate::guest::DISK_FILE;
use crate::suspension::disks;
use compute_api::{PAUSE_BELOW_FREE_MIB, RESUME_FROM_FREE_MIB};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// A shortage begins below this much free space. Earlier growth does not count.
const SHORTAGE_MIB: u64 = 256;
/// Less growth is ordinary use of a disk that was nearly full already.
const MIN_GROWTH_MIB: u64 = 64;
/// A file must have taken a third of the space that was lost in the shortage, so two writers cannot hide each other.
const MIN_SHARE_DIVISOR: u64 = 3;
const MIN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The space that a file occupies, and the free space of its file system.
#[derive(Clone, Copy, Debug)]
struct Sample {
    allocated_mib: u64,
    free_mib: u64,
}

/// The samples of a machine's writable files at one time.
#[derive(Debug)]
pub(crate) struct Samples(BTreeMap<PathBuf, Sample>);

impl Samples {
    /// Measures the files of the machine in `dir`, and omits those that cannot be read. Blocks.
    pub(crate) fn measure(dir: &Path) -> Self {
        let mut paths = disks::volume_entries(dir).unwrap_or_default();
        paths.push(dir.join(DISK_FILE));
        let measure = |path: PathBuf| {
            let allocated_mib = (path.metadata().ok()?.blocks() * 512) >> 20;
            let free_mib = files::free_mib(&path).ok()?;
            Some((path, Sample { allocated_mib, free_mib }))
        };
        Self(paths.into_iter().filter_map(measure).collect())
    }

    /// Whether a machine that was paused for its growth may run again.
    pub(crate) fn has_room(&self) -> bool {
        self.least_free_mib() >= RESUME_FROM_FREE_MIB
    }

    /// Returns the time in which a writer of 1 MiB per millisecond would reach the free space at which it is paused.
    pub(crate) fn time_to_next_check(&self) -> Duration {
        let spare_mib = self.least_free_mib().saturating_sub(PAUSE_BELOW_FREE_MIB);
        Duration::from_millis(spare_mib).max(MIN_CHECK_INTERVAL)
    }

    fn least_free_mib(&self) -> u64 {
        self.0.values().map(|sample| sample.free_mib).min().unwrap_or(u64::MAX)
    }
}

/// The growth of one file in the current shortage.
#[derive(Clone, Copy, Debug)]
struct FileGrowth {
    start: Sample,
    latest: Sample,
}

impl FileGrowth {
    fn new(sample: Sample) -> Self {
        Self { start: sample, latest: sample }
    }

    /// Records a sample, and returns whether the file is filling its file system.
    fn observe(&mut self, sample: Sample) -> bool {
        let start_free_mib = self.start.free_mib.min(SHORTAGE_MIB);
        if sample.free_mib >= start_free_mib || sample.allocated_mib < self.start.allocated_mib {
            *self = Self::new(sample);
            return false;
        }
        let is_growing = sample.allocated_mib > self.latest.allocated_mib;
        self.latest = sample;
        let growth_mib = sample.allocated_mib - self.start.allocated_mib;
        let lost_mib = start_free_mib - sample.free_mib;
        let is_cause = growth_mib >= MIN_GROWTH_MIB.max(lost_mib / MIN_SHARE_DIVISOR);
        is_growing && is_cause && sample.free_mib < PAUSE_BELOW_FREE_MIB
    }
}

/// The growth of a machine's writable files.
#[derive(Debug, Default)]
pub(crate) struct Growth(BTreeMap<PathBuf, FileGrowth>);

impl Growth {
    /// Records the samples, and returns whether the machine must be paused.
    pub(crate) fn observe(&mut self, samples: &Samples) -> bool {
        self.0.retain(|path, _| samples.0.contains_key(path));
        let mut is_filling = false;
        for (path, sample) in &samples.0 {
            let file = self.0.entry(path.clone()).or_insert(FileGrowth::new(*sample));
            is_filling |= file.observe(*sample);
        }
        is_filling
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples(allocated_mib: u64, free_mib: u64) -> Samples {
        Samples(BTreeMap::from([(PathBuf::from(DISK_FILE), Sample { allocated_mib, free_mib })]))
    }

    /// Takes pairs of allocated and free space, and returns the free space at each pause.
    fn pauses(history: &[(u64, u64)]) -> Vec<u64> {
        let mut growth = Growth::default();
        let mut pauses = Vec::new();
        for &(allocated_mib, free_mib) in history {
            if growth.observe(&samples(allocated_mib, free_mib)) {
                pauses.push(free_mib);
            }
        }
        pauses
    }

    #[test]
    fn a_machine_that_fills_the_disk_is_paused_while_space_is_left() {
        assert_eq!(pauses(&[(0, 9000), (8700, 300), (8900, 100), (8910, 90), (8910, 89)]), [90]);
        // Another machine writes as much.
        assert_eq!(pauses(&[(0, 256), (50, 156), (82, 92)]), [92]);
        // Another program has taken most of the disk before.
        assert_eq!(pauses(&[(0, 9000), (0, 200), (110, 90)]), [90]);
        // The operator frees a little space, and the machine takes that too.
        assert_eq!(pauses(&[(0, 300), (210, 90), (210, 130), (250, 90)]), [90, 90]);
    }

    #[test]
    fn a_machine_is_not_paused_for_a_shortage_that_it_has_not_caused() {
        // Its large files are older than the shortage.
        assert!(pauses(&[(0, 9000), (8000, 1000), (8010, 90), (8020, 0)]).is_empty());
        // Another writer takes most of the space.
        assert!(pauses(&[(0, 256), (40, 90), (70, 10)]).is_empty());
        // The disk was nearly full when the machine started.
        assert!(pauses(&[(0, 100), (30, 70), (60, 40)]).is_empty());
        // It has stopped writing, or has discarded its data.
        assert!(pauses(&[(0, 256), (150, 106), (150, 50)]).is_empty());
        assert!(pauses(&[(500, 256), (400, 90), (410, 80)]).is_empty());
    }

    #[test]
    fn the_checks_become_more_frequent_as_the_disk_fills() {
        assert_eq!(samples(0, PAUSE_BELOW_FREE_MIB + 1000).time_to_next_check(), Duration::from_secs(1));
        assert_eq!(samples(0, 0).time_to_next_check(), MIN_CHECK_INTERVAL);
    }

    #[test]
    fn only_the_node_disk_and_the_volumes_are_measured() {
        let dir = tempfile::tempdir().unwrap();
        for name in [DISK_FILE, "volume", "image"] {
            std::fs::write(dir.path().join(name), name).unwrap();
        }
        disks::remember(dir.path(), "a", &dir.path().join("volume"), compute_api::DiskAccess::ReadWrite).unwrap();
        disks::remember(dir.path(), "b", &dir.path().join("image"), compute_api::DiskAccess::ReadOnly).unwrap();
        let Samples(measured) = Samples::measure(dir.path());
        assert_eq!(measured.len(), 2);
        assert!(measured.contains_key(&dir.path().join("disks/a.rw")));
    }
}
