//! Tests of resource limits and the parent-death signal.

use super::{ChildLimits, confine};
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

#[test]
fn limits_apply_to_the_child() {
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -t; ulimit -f; ulimit -c"]).stdout(Stdio::piped());
    confine(&mut command, ChildLimits { cpu_seconds: Some(7), file_bytes: Some(1024), ..ChildLimits::default() });
    let output = command.output().unwrap();
    // `ulimit -f` counts 512-byte blocks.
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "7\n2\n0\n");
}

#[test]
fn child_is_killed_when_the_spawning_thread_exits() {
    let start = || {
        let mut command = Command::new("sh");
        command.args(["-c", "echo started; exec sleep 1000"]).stdout(Stdio::piped());
        confine(&mut command, ChildLimits::default());
        let mut child = command.spawn().unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap());
        output.read_line(&mut String::new()).unwrap();
        (child, output)
    };
    let (mut child, mut output) = std::thread::spawn(start).join().unwrap();
    // EOF arrives only when the child exits.
    assert_eq!(output.read_to_end(&mut Vec::new()).unwrap(), 0);
    assert!(!child.wait().unwrap().success());
}
