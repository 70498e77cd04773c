//! Tests the QMP client against a fake server.
#![allow(clippy::unwrap_used)]

use super::*;
use std::io::Write;

/// Replies to each command with the next of `responses`. The thread returns the command names.
fn fake_qemu(responses: &'static [&'static str]) -> (UnixStream, std::thread::JoinHandle<Vec<String>>) {
    let (client_end, qemu_end) = UnixStream::pair().unwrap();
    let commands = std::thread::spawn(move || {
        let mut socket = &qemu_end;
        writeln!(socket, r#"{{"QMP": {{"capabilities": []}}}}"#).unwrap();
        let mut commands = Vec::new();
        for response in responses {
            let mut buffer = [0; 1000];
            let count = socket.read(&mut buffer).unwrap();
            let command: Value = serde_json::from_slice(&buffer[..count]).unwrap();
            commands.push(command["execute"].as_str().unwrap().to_owned());
            writeln!(socket, "{response}").unwrap();
        }
        commands
    });
    (client_end, commands)
}

const SUCCESS: &str = r#"{"return": {}}"#;

#[test]
fn load_waits_for_the_migration_and_leaves_the_vm_paused() {
    const LOADING: &str = concat!(r#"{"event": "MIGRATION"}"#, "\n", r#"{"return": {"status": "inmigrate"}}"#);
    const LOADED: &str = r#"{"return": {"status": "paused"}}"#;
    let (socket, commands) = fake_qemu(&[SUCCESS, SUCCESS, SUCCESS, SUCCESS, LOADING, LOADED]);
    let mut monitor = Monitor::new(socket, Duration::from_secs(10)).unwrap();
    monitor.load(File::open("/dev/null").unwrap()).unwrap();
    let commands = commands.join().unwrap();
    assert_eq!(commands[2..], ["getfd", "migrate-incoming", "query-status", "query-status"]);
}

#[test]
fn qmp_errors_include_the_description() {
    const ERROR_RESPONSE: &str = r#"{"error": {"class": "GenericError", "desc": "no such fd"}}"#;
    let (socket, _commands) = fake_qemu(&[SUCCESS, SUCCESS, SUCCESS, SUCCESS, ERROR_RESPONSE]);
    let mut monitor = Monitor::new(socket, Duration::from_secs(10)).unwrap();
    let error = monitor.save(File::open("/dev/null").unwrap()).unwrap_err();
    assert_eq!(error.to_string(), "getfd: no such fd");
    let error = monitor.save(File::open("/dev/null").unwrap()).unwrap_err();
    assert!(!error.to_string().is_empty(), "the other end is closed");
}
