//! Enforces the allocation budgets of API requests.

use super::*;

/// Each operation's name and its maximum number of allocations, allocated bytes and store reads. The budgets are
/// slightly above the measured values.
const BUDGETS: [(&str, u64, u64, u64); 10] = [
    ("create", 220, 56_000, 7),
    ("get", 80, 30_000, 4),
    ("update", 290, 70_000, 5),
    ("apply", 520, 112_000, 6),
    ("list, per object", 3, 1_500, 4),
    ("Pod create", 1_050, 150_000, 10),
    ("Pod binding", 750, 135_000, 5),
    ("Pod status patch", 1_550, 240_000, 5),
    ("Pod status update", 1_500, 245_000, 5),
    ("Pod apply", 1_850, 305_000, 6),
];

#[test]
fn requests_stay_within_their_budgets() {
    let costs = measure().expect("every request succeeds");
    for cost in &costs {
        println!("{cost}");
    }
    assert_eq!(costs.len(), BUDGETS.len());
    let exceeded = costs.iter().zip(BUDGETS).filter(|(cost, (operation, max_allocations, max_bytes, max_reads))| {
        assert_eq!(cost.operation, *operation);
        cost.allocations > *max_allocations || cost.allocated_bytes > *max_bytes || cost.store_reads.calls > *max_reads
    });
    let exceeded: Vec<String> = exceeded.map(|(cost, budget)| format!("{cost}, budget {budget:?}")).collect();
    assert!(exceeded.is_empty(), "budgets exceeded:\n{}", exceeded.join("\n"));
}
