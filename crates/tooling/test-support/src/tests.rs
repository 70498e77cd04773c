//! Tests of the helpers.
#![allow(clippy::unwrap_used)]

use super::*;
use std::cell::Cell;
use std::process::Stdio;

#[tokio::test]
async fn eventually_polls_until_success() {
    let call_count = Cell::new(0);
    let value = eventually("three calls", || {
        call_count.set(call_count.get() + 1);
        let calls = call_count.get();
        async move { if calls < 3 { Err(calls) } else { Ok(calls) } }
    })
    .await;
    assert_eq!(value, 3);
    assert_eq!(
        eventually_blocking("six calls", || {
            call_count.set(call_count.get() + 1);
            if call_count.get() < 6 { Err("not yet") } else { Ok(call_count.get()) }
        }),
        6
    );
}

#[test]
fn dropping_the_guard_kills_the_process() {
    let mut command = Command::new("sleep");
    command.arg("600").stdin(Stdio::null());
    let guard = ProcessGuard::spawn(&mut command);
    let path = format!("/proc/{}", guard.pid());
    assert!(std::fs::exists(&path).unwrap());
    drop(guard);
    assert!(!std::fs::exists(&path).unwrap());
}

#[test]
fn a_temporary_directory_is_deleted_on_drop() {
    let dir = tempdir();
    let path = dir.path().to_owned();
    std::fs::write(path.join("file"), "x").unwrap();
    drop(dir);
    assert!(!path.exists());
}
