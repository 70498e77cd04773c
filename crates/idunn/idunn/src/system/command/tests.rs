//! Tests of subprocess output, timeouts and cancellation.

use super::{CancelToken, Deadline, Interruption, Subprocess};
use os_linux::child::ChildLimits;
use std::io::{self, Read};
use std::process::Command;
use std::time::Duration;

fn start(script: &str, timeout: Duration, cancel: &CancelToken) -> Subprocess {
    let mut command = Command::new("sh");
    command.args(["-c", script]);
    Subprocess::start(&mut command, ChildLimits::default(), &Deadline::new(timeout, cancel.clone())).unwrap()
}

fn interruption(error: &io::Error) -> Option<Interruption> {
    error.get_ref()?.downcast_ref().copied()
}

#[test]
fn captures_stdout_and_stderr_separately() {
    let mut child = start("echo out; echo bad >&2; exit 3", test_support::WAIT_TIMEOUT, &CancelToken::default());
    let mut text = String::new();
    child.read_to_string(&mut text).unwrap();
    let (status, stderr) = child.finish().unwrap();
    assert_eq!((text.as_str(), stderr.as_str(), status.code()), ("out\n", "bad", Some(3)));
}

#[test]
fn timeout_kills_the_process_group() {
    let mut child = start("sleep 1000 & sleep 1000", Duration::from_millis(50), &CancelToken::default());
    let mut pipe_reader = child.output.try_clone().unwrap();
    let error = child.read_to_end(&mut Vec::new()).unwrap_err();
    assert_eq!(interruption(&error), Some(Interruption::TimedOut));
    drop(child);
    // EOF proves that every process with the pipe's write end has exited.
    assert_eq!(pipe_reader.read_to_end(&mut Vec::new()).unwrap(), 0);
}

#[test]
fn a_cancelled_program_is_killed() {
    let cancel = CancelToken::default();
    let mut child = start("echo on; sleep 1000", test_support::WAIT_TIMEOUT, &cancel);
    child.read_exact(&mut [0; 3]).unwrap();
    cancel.cancel();
    assert_eq!(interruption(&child.read_to_end(&mut Vec::new()).unwrap_err()), Some(Interruption::Cancelled));
}
