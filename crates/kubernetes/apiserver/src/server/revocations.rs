//! Ends the sessions whose access another replica has revoked.
//!
//! A *session* is one connection's cached permission to use a cluster. A single server ends the affected sessions when
//! it commits a revocation. With replicas, the commit may happen elsewhere, so each one watches the records that
//! suspend an account, stop a cluster, release a node or revoke a certificate.

use crate::concurrency::sessions::Revocation;
use crate::storage::Storage;
use crate::storage::tenancy::decode;
use futures_util::StreamExt as _;
use std::time::Duration;
use store::keys::KeyKind;
use store::{Change, KeyRange, Revision, WatchItem};

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Follows the revocations after `revision`. Never returns.
pub(super) async fn follow(storage: Storage, mut revision: Revision) {
    loop {
        match watch(&storage, &mut revision).await {
            // Revocations may have been missed, so every connection must check its access again.
            Err(store::Error::Compacted { .. }) => {
                revision = storage.store().revision();
                storage.sessions().end(&Revocation::All);
            }
            Err(error) => tracing::debug!(%error, "the watch on revocations failed"),
            Ok(()) => {}
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

async fn watch(storage: &Storage, after: &mut Revision) -> Result<(), store::Error> {
    // All kinds of revocation have this prefix.
    let mut items = storage.store().watch(&KeyRange::prefix(KeyKind::Closed.prefix()), *after).await?;
    while let Some(item) = items.next().await {
        *after = match item? {
            WatchItem::Progress(revision) => revision,
            WatchItem::Changes { revision, changes } => {
                changes.iter().filter_map(revocation_in).for_each(|revocation| storage.sessions().end(&revocation));
                revision
            }
        };
    }
    Ok(())
}

fn revocation_in(change: &Change) -> Option<Revocation> {
    let entry = change.entry()?;
    let kind = KeyKind::of(&entry.key)?;
    let cluster = kind.cluster_of(&entry.key)?;
    match kind {
        KeyKind::Closed => Some(Revocation::Cluster(cluster.to_owned())),
        KeyKind::LastDenied => Some(Revocation::Account(cluster.to_owned())),
        KeyKind::LastReleased => Some(Revocation::Node { cluster: cluster.to_owned(), node: decode(entry).ok()? }),
        // The record of a certificate is rewritten only to revoke it.
        KeyKind::Certificate if change.previous().is_some() => {
            let serial = str::from_utf8(&entry.key[kind.key(cluster).len()..]).ok()?;
            Some(Revocation::Certificate(serial.to_owned()))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::tenancy::Key;
    use store::Entry;

    #[test]
    fn recognizes_the_keys_that_revoke_access() {
        let found = |key: Key<'_>, is_update: bool| {
            let entry = Entry { key: key.bytes(), value: r#""n""#.into(), created: Revision(1), modified: Revision(1) };
            format!("{:?}", revocation_in(&Change::Put { previous: is_update.then(|| entry.clone()), entry }))
        };
        let certificate = Key::Certificate { cluster: "c", serial: "01" };
        assert_eq!(found(Key::Closed { cluster: "c" }, false), r#"Some(Cluster("c"))"#);
        assert_eq!(found(Key::LastDenied { account: "a" }, false), r#"Some(Account("a"))"#);
        assert_eq!(found(Key::LastReleased { cluster: "c" }, true), r#"Some(Node { cluster: "c", node: "n" })"#);
        assert_eq!(found(certificate, true), r#"Some(Certificate("01"))"#);
        assert_eq!(found(certificate, false), "None");
        assert_eq!(found(Key::Cluster { workspace: "a", name: "closed" }, true), "None");
    }
}
