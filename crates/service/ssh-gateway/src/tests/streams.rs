//! Tests what passes between the client and the VM.

use super::fixture::*;
use rental::Phase::Ended;
use russh::{Channel, ChannelMsg, Sig, client};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use test_support::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[tokio::test]
async fn a_command_gets_its_streams_and_environment_and_its_vm_is_released() {
    let fixture = Fixture::start(|_| {}).await;
    let mut ssh = fixture.spawn("-o SetEnv=LC_COLOR=red", DID, "cat; echo $LC_COLOR; echo warning >&2; exit 7");
    ssh.stdin.as_mut().unwrap().write_all(b"input\n").await.unwrap();
    outcome(ssh).await.expect(7, "input\nred\n", "Waiting for bids\nwarning\n");

    let mut shell = fixture.spawn("-T", USER, "");
    shell.stdin.as_mut().unwrap().write_all(b"exit 3\n").await.unwrap();
    assert_eq!(outcome(shell).await.code, Some(3));
    fixture.wait_for_phases(&[Ended, Ended]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_reader_stops_the_writer_and_a_large_echo_does_not_deadlock() {
    const CHUNK_BYTES: usize = 1 << 20;
    const CHUNKS: usize = 32;
    let fixture = Fixture::start(|_| {}).await;
    let mut ssh = fixture.spawn("", USER, "until test -e ~/gate; do sleep 0.1; done; cat");
    let (mut stdin, mut stdout) = (ssh.stdin.take().unwrap(), ssh.stdout.take().unwrap());
    let chunk = |index: usize| format!("{index:08}").repeat(CHUNK_BYTES / 8).into_bytes();
    let written = AtomicUsize::new(0);
    let write = async {
        for index in 0..CHUNKS {
            stdin.write_all(&chunk(index)).await.unwrap();
            written.fetch_add(1, Ordering::SeqCst);
        }
        drop(stdin);
    };
    let expect_stall = async |at_least: usize, below: usize| {
        let count = || written.load(Ordering::SeqCst);
        eventually("input", || async { if count() >= at_least { Ok(()) } else { Err(count()) } }).await;
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(count() < below, "{} MiB are buffered", count());
    };
    let read = async {
        // First the command does not read its input, and then the client does not read its output.
        expect_stall(1, 10).await;
        std::fs::write(fixture.directory.path().join("gate"), "").unwrap();
        expect_stall(4, 24).await;
        let mut buffer = vec![0; CHUNK_BYTES];
        for index in 0..CHUNKS {
            stdout.read_exact(&mut buffer).await.unwrap();
            assert!(buffer == chunk(index), "chunk {index} differs");
        }
    };
    bounded(async { tokio::join!(write, read) }).await;
    outcome(ssh).await.expect(0, "", "");
}

/// Reads standard output until it contains `expected`.
async fn read_until(channel: &mut Channel<client::Msg>, expected: &str) {
    let mut output = String::new();
    while !output.contains(expected) {
        match bounded(channel.wait()).await {
            Some(ChannelMsg::Data { data }) => output.push_str(&String::from_utf8_lossy(&data)),
            Some(_) => {}
            None => panic!("expected {expected:?} in {output:?}"),
        }
    }
}

#[tokio::test]
async fn terminals_size_changes_and_signals_reach_the_vm() {
    let fixture = Fixture::start(|_| {}).await;
    let openssh = fixture.run("-tt", "test -t 0 && echo terminal").await;
    openssh.expect(0, "terminal\r\n", "Waiting for bids\r\n");

    let connection = fixture.connect().await;
    let mut channel = connection.channel_open_session().await.unwrap();
    channel.request_pty(true, "vt100", 100, 30, 0, 0, &[]).await.unwrap();
    let script = "echo $TERM $(stty size); until test \"$(stty size)\" = '40 120'; do sleep 0.1; done; \
        echo resized; exec sleep 600";
    channel.exec(true, script).await.unwrap();
    read_until(&mut channel, "vt100 30 100").await;
    channel.window_change(120, 40, 0, 0).await.unwrap();
    read_until(&mut channel, "resized").await;
    channel.signal(Sig::TERM).await.unwrap();
    let mut signal = None;
    while let Some(message) = bounded(channel.wait()).await {
        if let ChannelMsg::ExitSignal { signal_name, .. } = message {
            signal = Some(signal_name);
        }
    }
    assert!(matches!(signal, Some(Sig::TERM)), "{signal:?}");
}

#[tokio::test]
async fn other_hosts_remote_forwarding_and_other_subsystems_are_refused_without_renting() {
    let fixture = Fixture::start(|_| {}).await;
    let own_address = fixture.address;
    fixture.run("-W other.test:80", "").await.expect(255, "", "administratively prohibited: only a VM's own ports");
    fixture.run(&format!("-W {own_address}"), "").await.expect(255, "", "you have no VM to forward to");
    let remote_forward = format!("-N -o ExitOnForwardFailure=yes -R 127.0.0.1:0:{own_address}");
    fixture.run(&remote_forward, "").await.expect(255, "", "remote port forwarding failed");
    fixture.run("-s", "netconf").await.expect(255, "", "subsystem request failed");
    fixture.wait_for_phases(&[]).await;
}
