//! The filter that follows from a set of watches.

use super::*;
use futures_util::FutureExt as _;

fn filter_of(ranges: impl IntoIterator<Item = KeyRange>) -> Filter {
    let demand = Arc::new(Demand::default());
    let _registrations: Vec<_> = ranges.into_iter().map(|range| demand.register(&range, None)).collect();
    demand.begin_read(Revision(0))
}

#[test]
fn the_filter_is_the_union_of_the_watches() {
    let cases: [(&[&str], u64, &[&str]); 5] = [
        (&["lc/", "replicas/", "r/core/pods/root/"], 0, &[]),
        (&["r/core/pods/123456789/default/"], 1 << 0x26, &[]),
        (&["r/core/pods/a"], 0, &["r/core/pods/a", "r/core/pods/b"]),
        (&["r/core/pods/", "r/core/", "r/apps/"], 0, &["r/apps/", "r/apps0", "r/core/", "r/core0"]),
        (&["", "r/core/"], 0, &["r/", "r0"]),
    ];
    for (prefixes, shards, bounds) in cases {
        let filter = filter_of(prefixes.iter().copied().map(KeyRange::prefix));
        assert_eq!(filter.shards, ShardMask(shards), "{prefixes:?}");
        assert_eq!(filter.bounds, bounds, "{prefixes:?}");
    }
    let from_a_cluster = KeyRange { start: "r/core/pods/a/".into(), end: None };
    assert_eq!(filter_of([from_a_cluster]).bounds, ["r/core/pods/a/", "r0"]);
    let too_many = (0..=MAX_RANGES).map(|group| KeyRange::prefix(format!("r/{group}/things/")));
    assert_eq!(filter_of(too_many), Filter::of_shards(ShardMask::ALL));
}

#[test]
fn a_part_is_complete_only_since_its_last_addition() {
    let demand = Arc::new(Demand::default());
    let register = |shards| demand.register(&KeyRange::prefix("r/"), Some(ShardMask(shards)));
    let narrow = register(0b01);
    demand.begin_read(Revision(1));
    for revision in [2, 4] {
        let wide = register(0b11);
        assert_eq!(wide.complete_after().now_or_never(), None);
        assert_eq!(demand.begin_read(Revision(revision)).shards, ShardMask(0b11));
        assert_eq!(wide.complete_after().now_or_never(), Some(Revision(revision)));
        drop(wide);
        assert_eq!(demand.begin_read(Revision(revision + 1)).shards, ShardMask(0b01));
    }
    assert_eq!(narrow.complete_after().now_or_never(), Some(Revision(1)));
}
