//! That limits hold, and that no child is left behind.

use super::{ChildLimits, confine};
use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

#[test]
fn a_child_has_its_limits() {
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -t; ulimit -f; ulimit -c"]).stdout(Stdio::piped());
    confine(&mut command, ChildLimits { cpu_seconds: Some(7), file_bytes: Some(1024), ..ChildLimits::default() });
    let output = command.output().unwrap();
    assert_eq!(String::from_utf8(output.stdout).unwrap(), "7\n2\n0\n");
}

#[test]
fn a_child_ends_with_the_thread_that_started_it() {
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
    // Its output ends only when it does.
    assert_eq!(output.read_to_end(&mut Vec::new()).unwrap(), 0);
    assert!(!child.wait().unwrap().success());
}
