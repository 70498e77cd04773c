//! The monitor against one that answers as QEMU does.
#![allow(clippy::unwrap_used)]

use super::*;
use std::io::Write;

/// Answers each command with the next of `answers`, and returns what was asked.
fn answering(answers: &'static [&'static str]) -> (UnixStream, std::thread::JoinHandle<Vec<String>>) {
    let (ours, theirs) = UnixStream::pair().unwrap();
    let asked = std::thread::spawn(move || {
        let mut socket = &theirs;
        writeln!(socket, r#"{{"QMP": {{"capabilities": []}}}}"#).unwrap();
        let mut asked = Vec::new();
        for answer in answers {
            let mut buffer = [0; 1000];
            let count = socket.read(&mut buffer).unwrap();
            let command: Value = serde_json::from_slice(&buffer[..count]).unwrap();
            asked.push(command["execute"].as_str().unwrap().to_owned());
            writeln!(socket, "{answer}").unwrap();
        }
        asked
    });
    (ours, asked)
}

const DONE: &str = r#"{"return": {}}"#;

#[test]
fn a_machine_runs_once_it_is_loaded() {
    const LOADING: &str = concat!(r#"{"event": "MIGRATION"}"#, "\n", r#"{"return": {"status": "inmigrate"}}"#);
    const LOADED: &str = r#"{"return": {"status": "paused"}}"#;
    let (socket, asked) = answering(&[DONE, DONE, DONE, DONE, LOADING, LOADED, DONE]);
    let mut monitor = Monitor::new(socket, Duration::from_secs(10)).unwrap();
    monitor.load(File::open("/dev/null").unwrap()).unwrap();
    let asked = asked.join().unwrap();
    assert_eq!(asked[2..], ["getfd", "migrate-incoming", "query-status", "query-status", "cont"]);
}

#[test]
fn what_qemu_refuses_is_told_in_its_words() {
    const REFUSED: &str = r#"{"error": {"class": "GenericError", "desc": "no such fd"}}"#;
    let (socket, _asked) = answering(&[DONE, DONE, DONE, REFUSED]);
    let mut monitor = Monitor::new(socket, Duration::from_secs(10)).unwrap();
    let error = monitor.save(File::open("/dev/null").unwrap()).unwrap_err();
    assert_eq!(error.to_string(), "getfd: no such fd");
    let error = monitor.save(File::open("/dev/null").unwrap()).unwrap_err();
    assert!(!error.to_string().is_empty(), "the other end is closed");
}
