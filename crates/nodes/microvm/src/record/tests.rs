//! Tests of machine records and recovery decisions.
//!
//! A record is the state file of a VM. From it and the host's boot ID, a restarted control plane decides to take over
//! the recorded QEMU process (`Adopt`), look for it by name (`Search`), report the VM as gone (`Lost`), or try again
//! later (`Unknown`).
#![allow(clippy::unwrap_used)]

use super::*;

fn record() -> Record {
    let process = Some(RecordedProcess { pid: 7, start_ticks: 70 });
    Record {
        boot_id: "this".to_owned(),
        from_snapshot: false,
        network_process: None,
        process,
        timings: Timings::default(),
        lost_reason: None,
        is_general_purpose: false,
        end_reason: None,
    }
}

#[test]
fn machine_is_lost_only_when_certain() {
    let boot_id = Ok("this".to_owned());
    assert_eq!(plan_recovery(&Ok(Some(record())), &boot_id), Recovery::Adopt(ProcessId { pid: 7, start_ticks: 70 }));
    assert_eq!(plan_recovery(&Ok(Some(Record { process: None, ..record() })), &boot_id), Recovery::Search);
    assert!(matches!(plan_recovery(&Ok(Some(record())), &Ok("another".to_owned())), Recovery::Lost(_)));
    assert!(matches!(plan_recovery(&Ok(None), &boot_id), Recovery::Lost(_)));
    let unreadable = Err(std::io::Error::other("no /proc"));
    assert!(matches!(plan_recovery(&Ok(Some(record())), &unreadable), Recovery::Unknown(_)));
    let damaged = Err(Error::Kernel("any".to_owned()));
    assert!(matches!(plan_recovery(&damaged, &boot_id), Recovery::Unknown(_)));
    let lost = Record { lost_reason: Some("fatal error".to_owned()), ..record() };
    assert_eq!(plan_recovery(&Ok(Some(lost)), &unreadable), Recovery::Lost("fatal error".to_owned()));
}

#[test]
fn record_round_trips_and_corruption_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("record.json");
    assert_eq!(Record::read(&path).unwrap(), None);
    record().write(&path).unwrap();
    assert_eq!(Record::read(&path).unwrap(), Some(record()));
    fs::write(&path, "{").unwrap();
    assert!(matches!(Record::read(&path), Err(Error::File { action: "parse", .. })));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "no temporary file remains");
}
