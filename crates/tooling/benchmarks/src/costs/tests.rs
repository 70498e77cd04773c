//! The bounds that the specification lists.

use super::*;

/// Allocations, bytes and reads of each kind of request, a little more than it takes.
const BOUNDS: [(&str, u64, u64, u64); 5] = [
    ("create", 300, 60_000, 8),
    ("get", 80, 30_000, 4),
    ("update", 370, 75_000, 6),
    ("apply", 1_100, 180_000, 7),
    ("list, each object", 3, 1_500, 4),
];

#[test]
fn requests_stay_within_their_bounds() {
    let costs = measure().expect("every request succeeds");
    assert_eq!(costs.len(), BOUNDS.len());
    let beyond = costs.iter().zip(BOUNDS).filter(|(cost, (what, allocations, bytes, reads))| {
        assert_eq!(cost.what, *what);
        cost.allocations > *allocations || cost.bytes > *bytes || cost.reads.reads > *reads
    });
    let beyond: Vec<String> = beyond.map(|(cost, bound)| format!("{cost}, bound {bound:?}")).collect();
    assert!(beyond.is_empty(), "{}", beyond.join("\n"));
}
