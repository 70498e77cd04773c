//! Orders the writes of a disk's record.
//!
//! A write that has timed out can still take effect. After a deletion, it would restore the record, and the next owner
//! would take the volume from the node that has it by then. Every write therefore changes an *order key*, on the
//! condition that this key is unchanged since the write began.

use bytes::Bytes;
use store::keys::KeyKind;
use store::{Commit, Condition, Error, Op, Store, Txn};

const ORDER_KEY_PREFIX: &str = KeyKind::RentedDiskOrder.prefix();
/// Records whose IDs start with the same digits share an order key, so that no such key must ever be deleted.
const SHARED_DIGITS: usize = 2;

/// Applies `op` to the record `id`. No write of that record which began earlier takes effect afterwards. The caller sets
/// the time limit.
pub(super) async fn commit(store: &dyn Store, id: &str, op: Op) -> Result<(), Error> {
    loop {
        let txn = prepare(store, id, op.clone()).await?;
        if let Commit::Done { .. } = store.commit(txn).await? {
            return Ok(());
        }
    }
}

async fn prepare(store: &dyn Store, id: &str, op: Op) -> Result<Txn, Error> {
    let key = Bytes::from(format!("{ORDER_KEY_PREFIX}{}", id.get(..SHARED_DIGITS).unwrap_or(id)));
    let entry = store.get(&key, None).await?;
    let unchanged = entry.map_or(Condition::Absent, |entry| Condition::ModifiedAt(entry.modified));
    let advance = Op::Put { key: key.clone(), value: Bytes::copy_from_slice(id.as_bytes()) };
    Ok(Txn { conditions: vec![(key, unchanged)], ops: vec![advance, op] })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_delayed_write_has_no_effect_after_a_later_one() {
        let store = store::Memory::default();
        let key = Bytes::from_static(b"record");
        let put = Op::Put { key: key.clone(), value: "attached".into() };
        let delete = Op::Delete { key: key.clone() };
        for (delayed, later, exists) in [(&put, &delete, false), (&delete, &put, true), (&put, &delete, false)] {
            let delayed = prepare(&store, "abc", delayed.clone()).await.unwrap();
            commit(&store, "abc", later.clone()).await.unwrap();
            assert!(matches!(store.commit(delayed).await.unwrap(), Commit::Conflict { .. }));
            assert_eq!(store.get(&key, None).await.unwrap().is_some(), exists);
        }
    }
}
