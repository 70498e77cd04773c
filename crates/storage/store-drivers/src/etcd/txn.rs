//! Translates transactions to etcd's, and failed ones back to conflicts.

use super::layout::Layout;
use super::messages::{Compare, RequestOp, TxnRequest, TxnResponse};
use store::{Commit, Condition, Entry, Error, Op, Txn};

/// The default of etcd's `--max-txn-ops`.
const MAX_TXN_OPS: usize = 128;

/// If a condition fails, the request reads all keys with conditions instead.
pub(super) fn encode(layout: &Layout, txn: &Txn) -> TxnRequest {
    let compares = txn.conditions.iter().map(|(key, condition)| {
        let key = layout.key(key);
        match condition {
            Condition::Absent => Compare::absent(key),
            Condition::Present => Compare::present(key),
            Condition::ModifiedAt(at) => Compare::modified_at(key, layout.etcd_revision(*at)),
        }
    });
    let reads = txn.conditions.iter().map(|(key, _)| RequestOp::get(layout.key(key)));
    let ops = match group_size(txn.conditions.len(), txn.ops.len()) {
        None => encode_ops(layout, &txn.ops),
        Some(size) => txn.ops.chunks(size).map(|group| RequestOp::nested(encode_ops(layout, group))).collect(),
    };
    TxnRequest { compare: compares.collect(), success: ops, failure: reads.collect() }
}

fn encode_ops(layout: &Layout, ops: &[Op]) -> Vec<RequestOp> {
    let encode_op = |op: &Op| match op {
        Op::Put { key, value } => Some(RequestOp::put(layout.key(key), value.to_vec())),
        Op::Delete { key } => Some(RequestOp::delete(layout.key(key))),
        Op::DeleteRange { range } if range.is_empty() => None,
        Op::DeleteRange { range } => {
            let (start, end) = layout.range(range);
            Some(RequestOp::delete_range(start, end))
        }
    };
    ops.iter().filter_map(encode_op).collect()
}

/// Returns the number of operations per nested transaction, or `None` to send a flat one.
///
/// etcd limits the width of the outer transaction plus that of any one nested transaction, so nesting fits up to 64
/// groups of 64 operations. A transaction that fits neither way is sent flat, because the server's limit may be higher.
fn group_size(conditions: usize, ops: usize) -> Option<usize> {
    let outer = conditions.max(MAX_TXN_OPS / 2);
    let size = MAX_TXN_OPS.saturating_sub(outer);
    (ops > MAX_TXN_OPS && ops <= outer * size).then_some(size)
}

/// Finds the first condition that failed.
pub(super) fn conflict(layout: &Layout, txn: &Txn, response: &TxnResponse) -> Result<Commit, Error> {
    for ((key, condition), response) in txn.conditions.iter().zip(&response.responses) {
        let Some(response) = &response.range else { break };
        let current = response.kvs.first().and_then(|found| layout.entry(found));
        if !holds(*condition, current.as_ref()) {
            return Ok(Commit::Conflict { key: key.clone(), current });
        }
    }
    Err(Error::Failed("etcd reported a conflict, but all conditions hold".to_owned()))
}

fn holds(condition: Condition, current: Option<&Entry>) -> bool {
    match condition {
        Condition::Absent => current.is_none(),
        Condition::Present => current.is_some(),
        Condition::ModifiedAt(revision) => current.is_some_and(|entry| entry.modified == revision),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_wide_transactions_are_nested() {
        for (conditions, ops, expected) in [
            (128, 128, None),
            (0, 129, Some(64)),
            (64, 4096, Some(64)),
            (0, 4097, None),
            (100, 200, Some(28)),
            (128, 129, None),
        ] {
            assert_eq!(group_size(conditions, ops), expected, "{conditions} conditions, {ops} operations");
        }
    }
}
