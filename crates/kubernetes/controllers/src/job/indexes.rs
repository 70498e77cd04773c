//! Sets of completion indexes, written like `0-2,5`.
//!
//! A set is a list of intervals, so its cost follows from the length of its text and not from the numbers in it.

use std::fmt;
use std::ops::Range;

/// Sorted, non-empty intervals with gaps between them, within `0..i32::MAX`.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct IndexSet(Vec<Range<i32>>);

impl IndexSet {
    /// Parses a set, ignoring malformed parts and indexes outside `0..completions`.
    pub(super) fn parse(text: &str, completions: i32) -> Self {
        let interval = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            Some(first.parse::<i32>().ok()?..last.parse::<i32>().ok()?.saturating_add(1))
        };
        Self::from_intervals(text.split(',').filter_map(interval), completions)
    }

    /// The given indexes that are in `0..completions`.
    pub(super) fn of(indexes: impl Iterator<Item = i32>, completions: i32) -> Self {
        Self::from_intervals(indexes.map(|index| index..index.saturating_add(1)), completions)
    }

    fn from_intervals(intervals: impl Iterator<Item = Range<i32>>, completions: i32) -> Self {
        let clamped = intervals.map(|interval| interval.start.max(0)..interval.end.min(completions));
        let mut intervals: Vec<Range<i32>> = clamped.filter(|interval| !interval.is_empty()).collect();
        intervals.sort_by_key(|interval| interval.start);
        intervals.dedup_by(|next, previous| {
            let is_connected = next.start <= previous.end;
            if is_connected {
                previous.end = previous.end.max(next.end);
            }
            is_connected
        });
        Self(intervals)
    }

    pub(super) fn union(&self, other: &Self) -> Self {
        Self::from_intervals(self.0.iter().chain(&other.0).cloned(), i32::MAX)
    }

    /// The indexes that are not in `other`.
    pub(super) fn without(&self, other: &Self) -> Self {
        self.complement().union(other).complement()
    }

    fn complement(&self) -> Self {
        Self::from_intervals(self.gaps(i32::MAX), i32::MAX)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of indexes.
    pub(super) fn len(&self) -> i32 {
        self.0.iter().map(|interval| interval.end - interval.start).sum()
    }

    /// The number of indexes that are in both sets.
    pub(super) fn common_len(&self, other: &Self) -> i32 {
        let only_in_other = self.union(other).len() - self.len();
        other.len() - only_in_other
    }

    pub(super) fn contains(&self, index: i32) -> bool {
        let position = self.0.partition_point(|interval| interval.end <= index);
        self.0.get(position).is_some_and(|interval| interval.contains(&index))
    }

    /// The indexes in `0..completions` that are not in the set, in ascending order.
    pub(super) fn missing(&self, completions: i32) -> impl Iterator<Item = i32> {
        self.gaps(completions).flatten()
    }

    /// The intervals in `0..completions` between those of the set. Some may be empty.
    fn gaps(&self, completions: i32) -> impl Iterator<Item = Range<i32>> {
        let gap_starts = std::iter::once(0).chain(self.0.iter().map(|interval| interval.end));
        let gap_ends = self.0.iter().map(|interval| interval.start).chain([completions]);
        gap_starts.zip(gap_ends).map(move |(start, end)| start..end.min(completions))
    }
}

/// Three or more consecutive indexes become a range.
impl fmt::Display for IndexSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, interval) in self.0.iter().enumerate() {
            let (separator, first, last) = (if position == 0 { "" } else { "," }, interval.start, interval.end - 1);
            match last - first {
                0 => write!(f, "{separator}{first}"),
                1 => write!(f, "{separator}{first},{last}"),
                _ => write!(f, "{separator}{first}-{last}"),
            }?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::btree_set;

    #[test]
    fn parse_and_format_round_trip() {
        for text in ["", "0", "0,1", "0-2", "0-2,5", "1,3-9,11,12", "0-2147483646"] {
            assert_eq!(IndexSet::parse(text, i32::MAX).to_string(), text);
        }
        assert_eq!(IndexSet::parse("0-5,x,7-", 3).to_string(), "0-2");
        assert_eq!(IndexSet::parse("9,4-2,3-6,1-4,2147483647", i32::MAX).to_string(), "1-6,9");
        assert!(IndexSet::parse("0-5", i32::MIN).is_empty());
    }

    proptest::proptest! {
        #[test]
        fn intervals_behave_like_sets(one in btree_set(0..20, 0..20), other in btree_set(0..20, 0..20)) {
            let (one_set, other_set) = (IndexSet::of(one.iter().copied(), 20), IndexSet::of(other.iter().copied(), 20));
            assert_eq!(one_set.len() as usize, one.len());
            assert_eq!(one_set.common_len(&other_set) as usize, one.intersection(&other).count());
            assert_eq!(one_set.without(&other_set), IndexSet::of(one.difference(&other).copied(), 20));
            assert_eq!(one_set.union(&other_set), IndexSet::of(one.union(&other).copied(), 20));
            assert!((-1..21).all(|index| one_set.contains(index) == one.contains(&index)));
            assert!(one_set.missing(15).eq((0..15).filter(|index| !one.contains(index))));
        }
    }
}
