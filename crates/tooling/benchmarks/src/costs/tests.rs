//! Enforces the allocation budgets of `docs/reference/performance.md`.

use super::*;

/// Each operation's name and its maximum number of allocations, allocated bytes and store reads. The budgets are
/// slightly above the measured values.
const BUDGETS: [(&str, u64, u64, u64); 5] = [
    ("create", 300, 60_000, 8),
    ("get", 80, 30_000, 4),
    ("update", 370, 75_000, 6),
    ("apply", 1_100, 180_000, 7),
    ("list, per object", 3, 1_500, 4),
];

#[test]
fn requests_stay_within_their_budgets() {
    let costs = measure().expect("every request succeeds");
    assert_eq!(costs.len(), BUDGETS.len());
    let exceeded = costs.iter().zip(BUDGETS).filter(|(cost, (operation, max_allocations, max_bytes, max_reads))| {
        assert_eq!(cost.operation, *operation);
        cost.allocations > *max_allocations || cost.allocated_bytes > *max_bytes || cost.store_reads.calls > *max_reads
    });
    let exceeded: Vec<String> = exceeded.map(|(cost, budget)| format!("{cost}, budget {budget:?}")).collect();
    assert!(exceeded.is_empty(), "budgets exceeded:\n{}", exceeded.join("\n"));
}
