//! Tests of subprocess output, timeouts and cancellation.

use super::{Bounds, Cancel, Ended, Running};
use os_linux::child::ChildLimits;
use std::io::{self, Read};
use std::process::Command;
use std::time::Duration;

fn start(script: &str, limit: Duration, cancel: &Cancel) -> Running {
    let mut command = Command::new("sh");
    command.args(["-c", script]);
    Running::start(&mut command, ChildLimits::default(), &Bounds::new(limit, cancel.clone())).unwrap()
}

fn interruption(error: &io::Error) -> Option<Ended> {
    error.get_ref()?.downcast_ref().copied()
}

#[test]
fn captures_stdout_and_stderr_separately() {
    let mut running = start("echo out; echo bad >&2; exit 3", test_support::WAIT_TIMEOUT, &Cancel::default());
    let mut text = String::new();
    running.read_to_string(&mut text).unwrap();
    let (status, stderr) = running.finish().unwrap();
    assert_eq!((text.as_str(), stderr.as_str(), status.code()), ("out\n", "bad", Some(3)));
}

#[test]
fn timeout_kills_the_process_group() {
    let mut running = start("sleep 1000 & sleep 1000", Duration::from_millis(50), &Cancel::default());
    let mut other = running.output.try_clone().unwrap();
    let error = running.read_to_end(&mut Vec::new()).unwrap_err();
    assert_eq!(interruption(&error), Some(Ended::TimedOut));
    drop(running);
    // EOF proves that every process with the pipe's write end has exited.
    assert_eq!(other.read_to_end(&mut Vec::new()).unwrap(), 0);
}

#[test]
fn a_cancelled_program_is_killed() {
    let cancel = Cancel::default();
    let mut running = start("echo on; sleep 1000", test_support::WAIT_TIMEOUT, &cancel);
    running.read_exact(&mut [0; 3]).unwrap();
    cancel.cancel();
    assert_eq!(interruption(&running.read_to_end(&mut Vec::new()).unwrap_err()), Some(Ended::Cancelled));
}
