//! The rules for appending to the log of a DID. No I/O.
//!
//! A DID (account ID) is defined by a chain of signed operations, and is the hash of the first one, the *genesis*. Each
//! operation names its predecessor's hash (CID) in `prev`, and must be signed by one of the predecessor's *rotation
//! keys*, which are listed highest priority first. A *recovery* forks from an earlier operation with a higher-priority
//! key, and undoes the later ones. A *tombstone* deletes the DID.

use super::Operation;
use crate::error::{Error, Result};
use atproto::Did;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// The time during which a rotation key can undo the operations of a lower-priority key.
const RECOVERY_WINDOW: SignedDuration = SignedDuration::from_hours(72);
/// Keeps a log within one store value. Recoveries are exempt, so that filling the log cannot prevent one.
const MAX_OPERATIONS: usize = 500;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Entry {
    pub(super) operation: Operation,
    /// Whether a recovery has undone the operation. The last entry is never nullified.
    pub(super) nullified: bool,
    pub(super) created_at: Timestamp,
}

/// Verifies and appends an operation. Repeating the latest operation changes nothing.
pub(super) fn append(log: &mut Vec<Entry>, did: &Did, operation: Operation, now: Timestamp) -> Result<()> {
    operation.validate()?;
    match log.last() {
        Some(last) if last.operation == operation => return Ok(()),
        Some(_) => {
            let parent = verify_update(log, &operation, now)?;
            log[parent + 1..].iter_mut().for_each(|entry| entry.nullified = true);
        }
        None if operation.prev.is_some() || operation.did() != *did => {
            return Err(Error::invalid(format!("the operation is not the genesis operation of {did}")));
        }
        None => {
            operation.signer_index(&operation)?;
        }
    }
    log.push(Entry { operation, nullified: false, created_at: now });
    Ok(())
}

/// Returns the index of the entry that `operation` follows.
fn verify_update(log: &[Entry], operation: &Operation, now: Timestamp) -> Result<usize> {
    let parent = log
        .iter()
        .rposition(|entry| !entry.nullified && Some(entry.operation.cid()) == operation.prev)
        .ok_or_else(|| Error::invalid("prev is not a valid operation of this DID"))?;
    let authority = &log[parent].operation;
    let signer = operation.signer_index(authority)?;
    match log[parent + 1..].iter().find(|entry| !entry.nullified) {
        Some(undone) if signer >= undone.operation.signer_index(authority)? => {
            Err(Error::invalid("undoing an operation needs a rotation key of higher priority"))
        }
        Some(undone) if now.duration_since(undone.created_at) > RECOVERY_WINDOW => {
            Err(Error::invalid("the recovery window of 72 hours has passed"))
        }
        None if log.len() >= MAX_OPERATIONS && operation.data().is_some() => {
            Err(Error::invalid(format!("the DID has reached the limit of {MAX_OPERATIONS} operations")))
        }
        _ => Ok(parent),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plc::{Change, DidData};
    use atproto::{Curve, SigningKey};

    fn set_keys(keys: &[&SigningKey]) -> Change {
        let rotation_keys = keys.iter().map(|key| key.public_key()).collect();
        Change::Set(DidData {
            rotation_keys,
            verification_methods: [].into(),
            also_known_as: Vec::new(),
            services: [].into(),
        })
    }

    #[track_caller]
    fn assert_refused(result: Result<()>, reason: &str) {
        let message = result.unwrap_err().to_string();
        assert!(message.contains(reason), "{message}");
    }

    #[test]
    fn genesis_must_be_self_signed_and_hash_to_the_did() {
        let [owner, other] = [Curve::K256, Curve::P256].map(SigningKey::generate);
        let [valid, forged] = [&owner, &other].map(|key| Operation::sign(set_keys(&[&owner]), None, key));
        let create =
            |did, operation: &Operation| append(&mut Vec::new(), &did, operation.clone(), Timestamp::UNIX_EPOCH);
        assert_refused(create(forged.did(), &forged), "not signed");
        assert_refused(create(forged.did(), &valid), "not the genesis");
        assert_eq!(create(valid.did(), &valid), Ok(()));
    }

    #[test]
    fn a_higher_priority_key_can_recover_within_72_hours() {
        let [high, low] = [Curve::P256, Curve::K256].map(SigningKey::generate);
        let genesis = Operation::sign(set_keys(&[&high, &low]), None, &low);
        let takeover = Operation::sign(set_keys(&[&low]), Some(&genesis), &low);
        let tombstone = Operation::sign(Change::Tombstone, Some(&takeover), &low);
        let recovery = |previous, key| Operation::sign(set_keys(&[&high]), Some(previous), key);
        let mut log = Vec::new();
        let mut submit = |operation: &Operation, hour| {
            append(
                &mut log,
                &genesis.did(),
                operation.clone(),
                Timestamp::UNIX_EPOCH + SignedDuration::from_hours(hour),
            )
        };
        for operation in [&genesis, &takeover, &tombstone, &tombstone] {
            submit(operation, 0).unwrap();
        }
        assert_refused(submit(&recovery(&tombstone, &low), 1), "tombstone");
        assert_refused(submit(&recovery(&takeover, &high), 1), "not signed");
        assert_refused(submit(&recovery(&genesis, &low), 1), "higher priority");
        assert_refused(submit(&recovery(&genesis, &high), 73), "window");
        submit(&recovery(&genesis, &high), 72).unwrap();
        assert_refused(submit(&takeover, 72), "higher priority");
        assert_refused(submit(&tombstone, 72), "prev is not");
        assert_eq!(log.iter().map(|entry| entry.nullified).collect::<Vec<_>>(), [false, true, true, false]);
    }
}
