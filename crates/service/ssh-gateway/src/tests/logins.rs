//! Tests authentication, admission and the limits on connections.

use super::fixture::*;
use market::ErrorKind;
use rental::Phase::{Ended, Ready};
use std::sync::atomic::Ordering;
use std::time::Duration;
use test_support::eventually;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use transport::tcp::Acceptor;

#[tokio::test]
async fn only_registered_keys_authenticate_within_six_tries() {
    let fixture = Fixture::start(|_| {}).await;
    let directory = fixture.directory.path();
    let mut wrong_keys = Vec::new();
    for index in 0..6 {
        generate_key(directory, &format!("wrong{index}"), "ed25519").await;
        wrong_keys.push(format!("-i wrong{index}"));
    }
    fixture.run("-i wrong0", "true").await.expect(255, "", "Permission denied (publickey)");
    fixture.run(&format!("{} -i user", wrong_keys.join(" ")), "true").await.expect(255, "", "Too many authentication");
    assert_eq!(fixture.accounts.lookups.load(Ordering::SeqCst), 2);
    fixture.run(&format!("{} -i user", wrong_keys[1..].join(" ")), "echo ok").await.expect(0, "ok\n", "");

    for (name, algorithm) in [("ecdsa", "ecdsa"), ("rsa", "rsa -b 2048")] {
        let key = generate_key(directory, name, algorithm).await;
        fixture.accounts.keys.lock().push(key);
        fixture.run(&format!("-i {name}"), "echo ok").await.expect(0, "ok\n", "");
    }
    fixture.run("-i rsa -o PubkeyAcceptedAlgorithms=ssh-rsa", "true").await.expect(255, "", "Permission denied");
    fixture.wait_for_phases(&[Ended; 3]).await;
}

#[tokio::test]
async fn other_failures_are_explained_with_exit_code_1() {
    let fixture = Fixture::start(|_| {}).await;
    outcome(fixture.spawn("", "root", "true")).await.expect(1, "", "error: the user name is not an account");
    outcome(fixture.spawn("", "bob.test", "true")).await.expect(1, "", "error: bob.test was not found");
    fixture.run("-o SetEnv=LC_POLICY=none", "true").await.expect(1, "", "error: LC_POLICY must");
    fixture.run("-o SetEnv=LC_VM_NAME=a/b:c", "true").await.expect(1, "", "error: cannot rent a VM");

    *fixture.accounts.refusal.lock() = Some(ErrorKind::Forbidden.error("suspended\x1b[2J"));
    fixture.run("", "true").await.expect(1, "", "error: suspended [2J\n");
    fixture.run("-i guest", "true").await.expect(255, "", "Permission denied");
    fixture.accounts.keys.lock().clear();
    fixture.run("", "true").await.expect(1, "", "has no SSH key; sign in at https://console.test");
    fixture.wait_for_phases(&[]).await;
}

#[tokio::test]
async fn a_refusal_ends_a_session_but_an_outage_does_not() {
    let fixture = Fixture::start(|options| options.admission_interval = Duration::from_millis(10)).await;
    let mut ssh = fixture.hold("-o SetEnv=LC_SESSION=work").await;
    let _open_input = ssh.stdin.take();
    *fixture.accounts.refusal.lock() = Some(ErrorKind::Unavailable.error("outage"));
    let checks = || fixture.accounts.admission_checks.load(Ordering::SeqCst);
    let expected = checks() + 3;
    eventually("further checks", || async { if checks() >= expected { Ok(()) } else { Err(checks()) } }).await;
    fixture.wait_for_phases(&[Ready]).await;

    *fixture.accounts.refusal.lock() = Some(ErrorKind::Forbidden.error("suspended"));
    outcome(ssh).await.expect(1, "", "error: suspended");
    // The rental service decides whether the account keeps a named VM.
    fixture.wait_for_phases(&[Ready]).await;
}

#[tokio::test]
async fn failed_lookups_and_sessions_are_limited() {
    let fixture =
        Fixture::start(|options| (options.failed_lookups_per_minute, options.sessions_per_account) = (1, 1)).await;
    // Successful logins do not count as failed lookups.
    let first = fixture.hold("").await;
    fixture.run("", "true").await.expect(1, "", "too many sessions");
    outcome(first).await.expect(0, "", "");
    eventually("the rate limit", || async {
        let outcome = fixture.run("-i guest", "true").await;
        if outcome.stderr.contains("too many failed logins") { Ok(()) } else { Err(outcome) }
    })
    .await;
}

#[tokio::test]
async fn unauthenticated_connections_are_limited_in_number_and_time() {
    let fixture = Fixture::start(|options| options.pending_logins_per_address = 1).await;
    let mut first = TcpStream::connect(fixture.address).await.unwrap();
    assert_eq!(bounded(first.read_u8()).await.unwrap(), b'S');
    let mut second = TcpStream::connect(fixture.address).await.unwrap();
    assert_eq!(bounded(second.read(&mut [0])).await.unwrap(), 0);

    let fixture = Fixture::start(|options| options.login_timeout = Duration::from_millis(200)).await;
    for greeting in ["", "SSH-2.0-test\r\n"] {
        let mut stream = TcpStream::connect(fixture.address).await.unwrap();
        // The write and the read can fail if the gateway closes the connection first.
        let _ = stream.write_all(greeting.as_bytes()).await;
        let _ = bounded(stream.read_to_end(&mut Vec::new())).await;
    }
}

#[tokio::test]
async fn a_client_that_misses_its_keepalives_loses_its_vm() {
    let mut fixture = Fixture::start(|options| options.keepalive_interval = Duration::from_secs(3)).await;
    // The client connects through a proxy that stops forwarding, but keeps both sockets open.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = std::mem::replace(&mut fixture.address, listener.local_addr().unwrap());
    let mut sockets = None;
    let proxy = async {
        let (client, server) = sockets.insert((
            Acceptor::new(&listener, "the test server").accept().await.0,
            TcpStream::connect(gateway).await.unwrap(),
        ));
        tokio::io::copy_bidirectional(client, server).await
    };
    fixture.vms.is_slow.store(true, Ordering::SeqCst);
    let mut ssh = fixture.spawn("-v", USER, "true");
    let mut log = BufReader::new(ssh.stderr.take().unwrap()).lines();
    // The gateway sends a second keepalive only if the client has answered the first.
    let two_keepalives = async {
        for _ in 0..2 {
            while !log.next_line().await.unwrap().unwrap().contains("rtype cancel-tcpip-forward") {}
        }
    };
    tokio::select! {
        () = bounded(two_keepalives) => {}
        result = proxy => panic!("the connection closed: {result:?}"),
    }
    fixture.wait_for_phases(&[Ended]).await;
}
