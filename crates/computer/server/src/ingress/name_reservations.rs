//! Stores the reservations of short names. They are part of the server's backups.
//!
//! | Key below `short-names/` | Value |
//! | --- | --- |
//! | `labels/<label>` | The [`Reservation`], as JSON |
//! | `accounts/<account>/<label>` | Empty. It lets an account's names be counted |

use async_trait::async_trait;
use bytes::Bytes;
use ingress::{NameReservations, Reservation};
use runtime::BoxError;
use std::num::NonZeroUsize;
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Commit, Condition, KeyRange, Op, RangeOptions, Store, Txn};

const LABELS_PREFIX: &str = KeyKind::ShortName.prefix();
const ACCOUNTS_PREFIX: &str = KeyKind::AccountShortName.prefix();
const PAGE_SIZE: Option<NonZeroUsize> = NonZeroUsize::new(500);

pub(super) struct StoredNames(pub(super) Arc<dyn Store>);

fn label_key(label: &str) -> Bytes {
    format!("{LABELS_PREFIX}{label}").into()
}

fn account_key(reservation: &Reservation, label: &str) -> Bytes {
    format!("{ACCOUNTS_PREFIX}{}/{label}", reservation.account()).into()
}

#[async_trait]
impl NameReservations for StoredNames {
    async fn get(&self, label: &str) -> Result<Option<Reservation>, BoxError> {
        let entry = self.0.get(&label_key(label), None).await?;
        Ok(entry.map(|entry| serde_json::from_slice(&entry.value)).transpose()?)
    }

    async fn replace(
        &self,
        label: &str,
        old: Option<&Reservation>,
        new: Option<&Reservation>,
    ) -> Result<bool, BoxError> {
        let key = label_key(label);
        let entry = self.0.get(&key, None).await?;
        let current: Option<Reservation> =
            entry.as_ref().map(|entry| serde_json::from_slice(&entry.value)).transpose()?;
        if current.as_ref() != old {
            return Ok(false);
        }
        let mut ops = vec![match new {
            Some(new) => Op::Put { key: key.clone(), value: serde_json::to_vec(new)?.into() },
            None => Op::Delete { key: key.clone() },
        }];
        if old.map(Reservation::account) != new.map(Reservation::account) {
            ops.extend(old.map(|old| Op::Delete { key: account_key(old, label) }));
            ops.extend(new.map(|new| Op::Put { key: account_key(new, label), value: Bytes::new() }));
        }
        let unchanged = entry.map_or(Condition::Absent, |entry| Condition::ModifiedAt(entry.modified));
        Ok(matches!(self.0.commit(Txn { conditions: vec![(key, unchanged)], ops }).await?, Commit::Done { .. }))
    }

    async fn count(&self, account: &str) -> Result<usize, BoxError> {
        let range = KeyRange::prefix(format!("{ACCOUNTS_PREFIX}{account}/"));
        Ok(self.0.range(&range, RangeOptions::default()).await?.entries.len())
    }

    async fn list_after(&self, label: &str) -> Result<Vec<(String, Reservation)>, BoxError> {
        let range = KeyRange { start: label_key(&format!("{label}\0")), ..KeyRange::prefix(LABELS_PREFIX) };
        let mut page = Vec::new();
        for entry in self.0.range(&range, RangeOptions { at: None, limit: PAGE_SIZE }).await?.entries {
            let label = String::from_utf8_lossy(&entry.key[LABELS_PREFIX.len()..]).into_owned();
            page.push((label, serde_json::from_slice(&entry.value)?));
        }
        Ok(page)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[tokio::test]
    async fn a_name_counts_for_the_account_that_has_it() {
        let names = StoredNames(Arc::new(store::Memory::default()));
        let accounts = ["000000000000000a", "000000000000000b"];
        let [first, second] = accounts.map(|account| -> Reservation {
            let cluster = format!("shop-1a2b3c4d-{account}");
            let fields = json!({"cluster": cluster, "clusterName": "shop", "reservedAt": "2026-01-01T00:00:00Z"});
            serde_json::from_value(fields).unwrap()
        });
        for (old, new, is_written, counts) in [
            (None, Some(&first), true, [1, 0]),
            (None, Some(&second), false, [1, 0]),
            (Some(&first), Some(&second), true, [0, 1]),
            (Some(&second), None, true, [0, 0]),
        ] {
            assert_eq!(names.replace("shop", old, new).await.unwrap(), is_written);
            assert_eq!([names.count(accounts[0]).await.unwrap(), names.count(accounts[1]).await.unwrap()], counts);
            assert_eq!(names.list_after("").await.unwrap().len(), counts.iter().sum::<usize>());
            assert_eq!(names.list_after("shop").await.unwrap(), []);
        }
    }
}
