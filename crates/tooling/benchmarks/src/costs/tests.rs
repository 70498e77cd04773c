//! Enforces the allocation budgets of `docs/performance.md`.

use super::*;

/// Maximum allocations, allocated bytes and store reads per operation, slightly above the measured values.
const BUDGETS: [(&str, u64, u64, u64); 5] = [
    ("create", 300, 60_000, 8),
    ("get", 80, 30_000, 4),
    ("update", 370, 75_000, 6),
    ("apply", 1_100, 180_000, 7),
    ("list, each object", 3, 1_500, 4),
];

#[test]
fn requests_stay_within_their_budgets() {
    let costs = measure().expect("every request succeeds");
    assert_eq!(costs.len(), BUDGETS.len());
    let exceeded = costs.iter().zip(BUDGETS).filter(|(cost, (operation, allocations, bytes, reads))| {
        assert_eq!(cost.operation, *operation);
        cost.allocations > *allocations || cost.bytes > *bytes || cost.reads.reads > *reads
    });
    let exceeded: Vec<String> = exceeded.map(|(cost, budget)| format!("{cost}, budget {budget:?}")).collect();
    assert!(exceeded.is_empty(), "{}", exceeded.join("\n"));
}
