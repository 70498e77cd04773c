//! The distribution of the sizes of a cluster's objects of one resource.
//!
//! The store limits a read by its number of entries. This distribution gives the number that fits in a number of bytes.

/// Entries of up to this size are in the first class. Each further class doubles it.
const MIN_CLASS_BYTES: u64 = 512;
const CLASSES: usize = 16;

/// The number of entries in each size class.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SizeClasses {
    counts: [u32; CLASSES],
    pub(crate) total_bytes: u64,
}

impl SizeClasses {
    fn class(bytes: u64) -> usize {
        (bytes.div_ceil(MIN_CLASS_BYTES).next_power_of_two().ilog2() as usize).min(CLASSES - 1)
    }

    /// Records that an entry has changed its size. A missing entry has the size zero.
    pub(super) fn replace(&mut self, before: u64, after: u64) {
        if before > 0 {
            let count = &mut self.counts[Self::class(before)];
            *count = count.saturating_sub(1);
        }
        if after > 0 {
            self.counts[Self::class(after)] += 1;
        }
        self.total_bytes = (self.total_bytes + after).saturating_sub(before);
    }

    /// The classes from the largest down, each as the upper bound of its sizes and its number of entries.
    fn descending(&self) -> impl Iterator<Item = (u64, u64)> {
        self.counts.iter().enumerate().rev().map(|(class, count)| (MIN_CLASS_BYTES << class, u64::from(*count)))
    }

    /// An upper bound of the total size of any `entries` entries.
    pub(crate) fn max_bytes(&self, entries: usize) -> u64 {
        let (mut remaining, mut bytes) = (entries as u64, 0);
        for (size, count) in self.descending() {
            let taken = count.min(remaining);
            (remaining, bytes) = (remaining - taken, bytes + taken * size);
        }
        bytes.min(self.total_bytes)
    }

    /// A number of entries that cannot exceed `max_bytes` together, but at least one.
    pub(crate) fn entries_within(&self, max_bytes: u64) -> usize {
        if self.total_bytes <= max_bytes {
            return usize::MAX;
        }
        let (mut entries, mut room) = (0, max_bytes);
        for (size, count) in self.descending() {
            let taken = count.min(room / size);
            (entries, room) = (entries + taken, room - taken * size);
            if taken < count {
                break;
            }
        }
        usize::try_from(entries).unwrap_or(usize::MAX).max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_has_room_for_the_largest_entries() {
        let mut sizes = SizeClasses::default();
        (0..10_000).for_each(|_| sizes.replace(0, 1000));
        sizes.replace(1000, 1_000_000);
        assert_eq!(sizes.entries_within(2 << 20), 1025);
        assert_eq!(sizes.max_bytes(1025), 2 << 20);
        assert_eq!((sizes.entries_within(1000), sizes.entries_within(20 << 20)), (1, usize::MAX));
        sizes.replace(1_000_000, 0);
        assert_eq!(sizes.entries_within(2 << 20), 2048);
    }
}
