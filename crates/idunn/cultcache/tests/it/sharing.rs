//! One file shared by several programs and schema versions.
//!
//! `LampV1` and `Lamp` are the old and new versions of a sample record type, and `put` commits one record and returns
//! the new snapshot. A snapshot's `owner()` is the file's UID, or `None` if the file does not exist.

use crate::records::{Counter, Lamp, LampV1, lamp, put, state_file};
use cultcache::{ChangeError, CommitError};

#[test]
fn missing_file_is_empty_and_the_first_commit_creates_it() {
    let directory = tempfile::tempdir().unwrap();
    let file = state_file(&directory);
    let before = file.read().unwrap();
    assert_eq!((before.owner(), before.get::<Lamp>("a").unwrap()), (None, None));
    assert!(file.is_current(&before).unwrap());
    let after = put(&file, "a", &lamp(7));
    assert_eq!(after.owner(), Some(rustix::process::getuid().as_raw()));
    assert_eq!(after.get::<Lamp>("a").unwrap(), Some(lamp(7)));
    assert_eq!(file.read().unwrap().get::<Lamp>("a").unwrap(), Some(lamp(7)));
    assert!(file.is_current(&after).unwrap() && !file.is_current(&before).unwrap());
}

#[test]
fn change_conflicts_only_on_the_records_it_refers_to() {
    let directory = tempfile::tempdir().unwrap();
    let file = state_file(&directory);
    let old = put(&file, "a", &lamp(1));
    put(&file, "b", &lamp(2));

    let mut stale = old.change();
    stale.put("b", &lamp(3)).unwrap();
    stale.put("c", &lamp(3)).unwrap();
    let error = file.commit(stale).unwrap_err();
    assert_eq!(error.to_string(), "the record test.lamp \"b\" changed since it was read");

    let mut with_precondition = old.change();
    with_precondition.put("c", &lamp(3)).unwrap();
    with_precondition.expect::<Lamp>("b");
    assert!(matches!(file.commit(with_precondition), Err(CommitError::Conflict(id)) if id.key == "b"));
    assert_eq!(file.read().unwrap().list::<Lamp>().records.len(), 2, "rejected changes should write nothing");

    let mut unrelated = old.change();
    unrelated.put("c", &lamp(3)).unwrap();
    unrelated.remove::<Lamp>("a").unwrap();
    let committed = file.commit(unrelated).unwrap();
    assert_eq!(committed.list::<Lamp>().records.into_keys().collect::<Vec<_>>(), ["b", "c"]);
}

#[test]
fn no_op_change_does_not_write_the_file() {
    let directory = tempfile::tempdir().unwrap();
    let file = state_file(&directory);
    let before = put(&file, "a", &lamp(1));
    put(&file, "a", &lamp(1));
    assert!(file.is_current(&before).unwrap());
}

#[test]
fn unreadable_records_are_preserved_and_reported() {
    let directory = tempfile::tempdir().unwrap();
    let file = state_file(&directory);
    put(&file, "newer", &lamp(60));
    put(&file, "foreign", &Counter { number: 1, padding: String::new() });

    // An older program, which knows the first version only.
    let snapshot = put(&file, "own", &LampV1 { lit: true });
    let listing = snapshot.list::<LampV1>();
    assert_eq!(listing.records.into_keys().collect::<Vec<_>>(), ["own"]);
    assert_eq!(listing.unreadable[0].to_string(), "the record test.lamp \"newer\" cannot be read");
    assert!(matches!(snapshot.get::<LampV1>("newer").unwrap_err().source, cultcache::DecodeError::Schema { .. }));
    let foreign: Vec<_> = snapshot.other_than(&["test.lamp"]).map(|id| id.to_string()).collect();
    assert_eq!(foreign, ["test.count \"foreign\""]);
    let mut change = snapshot.change();
    assert!(matches!(change.put("newer", &LampV1 { lit: true }), Err(ChangeError::Unreadable(_))));
    assert!(matches!(change.remove::<LampV1>("newer"), Err(ChangeError::Unreadable(_))));

    // The newer program can still read all records.
    let lamps = file.read().unwrap().list::<Lamp>();
    assert!(lamps.unreadable.is_empty());
    assert_eq!(lamps.records["newer"], lamp(60));
    assert_eq!(lamps.records["own"], LampV1 { lit: true }.into());
}

#[test]
fn records_can_be_downgraded() {
    let directory = tempfile::tempdir().unwrap();
    let file = state_file(&directory);
    put(&file, "off", &lamp(0));
    put(&file, "still-old", &LampV1 { lit: true });
    let snapshot = put(&file, "on", &lamp(60));
    let mut change = snapshot.change();
    assert_eq!(change.convert(LampV1::from as fn(Lamp) -> LampV1).unwrap(), 3);
    let lamps = file.commit(change).unwrap().list::<LampV1>();
    assert!(lamps.unreadable.is_empty());
    let lit: Vec<_> = lamps.records.iter().map(|(key, lamp)| (key.as_str(), lamp.lit)).collect();
    assert_eq!(lit, [("off", false), ("on", true), ("still-old", true)]);
}
