//! Tests the client against OpenSSH's server, and the progress lines.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};

use market_protocol::records::HostKey;
use market_protocol::requester::Step::{self, Held, Requested, RfpSubmitted, WinnerSelected};
use market_protocol::requester::Transition;
use russh::ChannelMsg;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use super::*;

fn rental(fields: Value) -> Rental {
    let mut rental = json!({
        "id": "vm-1", "owner": "did:web:alice.test", "name": "box", "phase": "Ready", "cpus": 2, "memoryMib": 512,
        "diskMib": 10240, "createdAt": "2026-01-01T00:00:00Z", "steps": [], "addresses": [], "hostKeys": [],
        "labels": {},
    });
    rental.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    test_support::from_value(rental).unwrap()
}

/// Creates a key pair and returns the private key and the public key.
async fn generate_key(directory: &Path, name: &str, algorithm: &str) -> (String, HostKey) {
    let path = directory.join(name);
    let status = Command::new("ssh-keygen").args(["-q", "-N", "", "-t", algorithm, "-f"]).arg(&path).status().await;
    assert!(status.unwrap().success());
    let public = std::fs::read_to_string(path.with_extension("pub")).unwrap();
    (std::fs::read_to_string(path).unwrap(), HostKey::from_base64(public.split(' ').nth(1).unwrap()).unwrap())
}

/// Runs `sshd` in inetd mode on the stream, with a private `/run` and home directory.
async fn serve_sshd(directory: PathBuf, stream: Stream) {
    const SCRIPT: &str = "mount -t tmpfs -o mode=755 none /run && mount -t tmpfs none /root && mkdir /run/sshd && \
        exec /usr/sbin/sshd -i -e -f /dev/null -h \"$PWD/host\" -h \"$PWD/second-host\" -o StrictModes=no \
        -o LogLevel=ERROR -o \"AuthorizedKeysFile=$PWD/user.pub\"";
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", SCRIPT]).current_dir(directory).kill_on_drop(true);
    let mut sshd = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut input = sshd.stdin.take().unwrap();
    let mut output = sshd.stdout.take().unwrap();
    let (mut receive, mut send) = tokio::io::split(stream);
    tokio::select! {
        _ = tokio::io::copy(&mut receive, &mut input) => {}
        _ = tokio::io::copy(&mut output, &mut send) => {}
    }
}

#[tokio::test]
async fn logs_in_to_openssh_only_with_the_right_keys() {
    if std::fs::metadata("/proc/self").unwrap().uid() != 0 {
        test_support::skip!("only root can run an SSH server that accepts root");
    }
    let directory = tempfile::tempdir().unwrap();
    let (_, host_key) = generate_key(directory.path(), "host", "ed25519").await;
    let (_, second_host_key) = generate_key(directory.path(), "second-host", "ecdsa").await;
    let (user_key, _) = generate_key(directory.path(), "user", "ed25519").await;
    let (other_key, other_host_key) = generate_key(directory.path(), "other", "ed25519").await;

    let guest = links::testing::endpoint().await;
    let client = links::testing::endpoint().await;
    let streams = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&streams);
    let path = directory.path().to_owned();
    guest.serve(links::dumbpipe::ALPN, move |stream: Stream| {
        // The first two streams close at once, as they do before sshd listens.
        let is_listening = counter.fetch_add(1, Ordering::SeqCst) >= 2;
        let path = path.clone();
        async move {
            if is_listening {
                serve_sshd(path, stream).await;
            }
        }
    });
    let addresses = json!([{"address": format!("iroh://{}", guest.ticket())}]);
    let with_key = |key: &HostKey| rental(json!({"addresses": addresses, "hostKeys": [key]}));

    let connection = connect(&client, &with_key(&host_key), &user_key).await.unwrap();
    let mut channel = connection.channel_open_session().await.unwrap();
    channel.exec(true, "id -un; cat; exit 7").await.unwrap();
    channel.data(&b"input"[..]).await.unwrap();
    channel.eof().await.unwrap();
    let mut output = Vec::new();
    let mut status = None;
    while let Some(message) = timeout(test_support::WAIT_TIMEOUT, channel.wait()).await.unwrap() {
        match message {
            ChannelMsg::Data { data } => output.extend_from_slice(&data),
            ChannelMsg::ExitStatus { exit_status } => status = Some(exit_status),
            _ => {}
        }
    }
    assert_eq!((String::from_utf8(output).unwrap().as_str(), status), ("root\ninput", Some(7)));

    // The client asks for the reported key, although it would otherwise prefer the server's Ed25519 key.
    connect(&client, &with_key(&second_host_key), &user_key).await.unwrap();

    for (host_key, user_key, cause) in [(&other_host_key, &user_key, "host key"), (&host_key, &other_key, "rejected")] {
        let before = streams.load(Ordering::SeqCst);
        let error = connect(&client, &with_key(host_key), user_key).await.err().unwrap();
        assert!(error.kind == ErrorKind::Forbidden && error.message.contains(cause), "{error}");
        assert_eq!(streams.load(Ordering::SeqCst), before + 1, "a refusal is not retried");
    }

    let mut banner = [0; 15];
    open_stream(&client, &with_key(&host_key), "").await.unwrap().read_exact(&mut banner).await.unwrap();
    assert_eq!(&banner, b"SSH-2.0-OpenSSH");

    let without_keys = rental(json!({"addresses": addresses}));
    let error = connect(&client, &without_keys, &user_key).await.err().unwrap();
    assert!(error.message.contains("has not reported a host key"), "{error}");
    assert_eq!(known_hosts(&with_key(&host_key), "box").unwrap(), format!("box ssh-ed25519 {}\n", host_key.public_key));
}

#[test]
fn shows_each_step_once() {
    let mut rental = rental(json!({"bidder": "did:web:bob.test"}));
    let mut progress = Progress::default();
    let mut advance = |steps: &[(Step, i64)]| {
        for &(step, millis) in steps {
            let time = rental.created_at + jiff::SignedDuration::from_millis(millis);
            rental.steps.push(Transition { step, time });
        }
        progress.update(&rental)
    };
    assert_eq!(
        advance(&[(Requested, 0), (RfpSubmitted, 0)]),
        ["[  0.0s] Requesting VM box (2 CPU, 512 MiB memory, 10 GiB disk)", "[  0.0s] Waiting for bids"]
    );
    assert!(advance(&[]).is_empty());
    assert_eq!(
        advance(&[(WinnerSelected, 0), (WinnerSelected, 1500), (Held, 12_300)]),
        [
            "[  0.0s] Accepting the bid of a bidder",
            "[  1.5s] Accepting the bid of did:web:bob.test",
            "[ 12.3s] VM box is ready"
        ]
    );
    assert_eq!(Progress::default().update(&rental).len(), 5);
}

#[test]
fn explains_the_end() {
    let describe = |outcome: &str, expired: bool, termination: Option<&str>| {
        let end = json!({"outcome": outcome, "expired": expired, "termination": termination, "message": "no\x1b[2J"});
        describe_end(&rental(json!({"end": end})))
    };
    assert_eq!(describe("terminated", false, Some("guest_poweroff")), "the guest powered off (guest_poweroff)");
    assert_eq!(describe("complete", true, Some("deleted_on_request")), "it expired");
    assert_eq!(describe("no_bids", false, None), "no [2J");
}

#[test]
fn only_a_forbidden_address_gets_the_hint() {
    let message = |error: links::Error| super::dial_error("box", &error, "; hint").message;
    assert!(message(links::Error::Forbidden("10.0.0.1, ".repeat(100))).ends_with("; hint"));
    assert!(!message(links::Error::NoAddress).contains("hint"));
    assert!(!message(links::Error::Timeout).contains("hint"));
}
