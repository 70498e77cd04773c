//! Tests file transfers and port forwarding with OpenSSH's clients.

use super::fixture::*;
use rental::Phase::{Ended, Ready};
use std::fs;
use test_support::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

/// Starts a server that returns its input in upper case, and returns its port. The "VMs" share the test's loopback.
async fn serve_upper_case() -> u16 {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    runtime::spawn(async move {
        loop {
            let (mut stream, _) = transport::tcp::Acceptor::new(&listener, "the test server").accept().await;
            runtime::spawn(async move {
                let mut input = Vec::new();
                stream.read_to_end(&mut input).await.unwrap();
                stream.write_all(&input.to_ascii_uppercase()).await.unwrap();
            });
        }
    });
    port
}

/// Sends `input` through the socket that `ssh -L` has created, and returns the answer.
async fn call(fixture: &Fixture, socket: &str, input: &str) -> String {
    let path = fixture.directory.path().join(socket);
    let mut stream = eventually("the forwarded socket", || UnixStream::connect(&path)).await;
    let mut output = String::new();
    bounded(async {
        stream.write_all(input.as_bytes()).await.unwrap();
        stream.shutdown().await.unwrap();
        stream.read_to_string(&mut output).await.unwrap();
    })
    .await;
    output
}

/// Runs `ssh -W destination` with the input `text`.
async fn pipe(fixture: &Fixture, destination: &str) -> Outcome {
    let mut ssh = fixture.spawn(&format!("-W {destination}"), USER, "");
    // The client may already have been refused.
    let _ = ssh.stdin.as_mut().unwrap().write_all(b"text").await;
    outcome(ssh).await
}

#[tokio::test]
async fn scp_and_sftp_copy_files_in_both_directions() {
    let fixture = Fixture::start(|_| {}).await;
    let path = |name: &str| fixture.directory.path().join(name);
    // This is larger than the SSH windows.
    let content = "0123456789abcdef".repeat(200_000);
    fs::write(path("original"), &content).unwrap();
    let remote = format!("{USER}@127.0.0.1");
    let scp = format!("-s original {remote}:{}", path("uploaded").display());
    outcome(fixture.client("scp").args(scp.split(' ')).spawn().unwrap()).await.expect(
        0,
        "",
        "return to it with LC_SESSION=files",
    );
    let legacy = format!("-O original {remote}:{}", path("legacy").display());
    outcome(fixture.client("scp").args(legacy.split(' ')).spawn().unwrap()).await.expect(0, "", "Reusing VM ssh-files");

    fs::write(path("batch"), format!("@get {} downloaded\n", path("uploaded").display())).unwrap();
    let sftp = outcome(fixture.client("sftp").args(["-b", "batch", &remote]).spawn().unwrap()).await;
    sftp.expect(0, "", "Reusing VM ssh-files");
    assert!(fs::read_to_string(path("downloaded")).unwrap() == content);
    fixture.wait_for_phases(&[Ready]).await;
}

#[tokio::test]
async fn a_session_forwards_to_its_own_vm_until_it_ends() {
    let (fixture, port) = (Fixture::start(|_| {}).await, serve_upper_case().await);
    let session = fixture.hold(&format!("-L ./socket:localhost:{port}")).await;
    let large = "x".repeat(3 << 20);
    let answers = tokio::join!(call(&fixture, "socket", "small"), call(&fixture, "socket", &large));
    assert!(answers == ("SMALL".to_owned(), large.to_uppercase()));
    outcome(session).await.expect(0, "", "");
    fixture.wait_for_phases(&[Ended]).await;
}

#[tokio::test]
async fn a_connection_without_a_session_forwards_to_a_named_vm() {
    let fixture = Fixture::start(|options| options.admission_interval = std::time::Duration::from_millis(50)).await;
    let port = serve_upper_case().await;
    pipe(&fixture, &format!("localhost:{port}")).await.expect(255, "", "you have no VM to forward to");
    pipe(&fixture, &format!("ssh-one:{port}")).await.expect(255, "", "you have no VM ssh-one");

    fixture.run("-o SetEnv=LC_SESSION=one", "true").await.expect(0, "", "");
    let expiry = fixture.vms.expiry(0);
    pipe(&fixture, &format!("127.0.0.1:{port}")).await.expect(0, "TEXT", "");
    assert!(fixture.vms.expiry(0) > expiry, "forwarding keeps the VM");
    let unused = tokio::net::TcpSocket::new_v4().unwrap();
    unused.bind(([127, 0, 0, 1], 0).into()).unwrap();
    pipe(&fixture, &unused.local_addr().unwrap().to_string()).await.expect(255, "", "refused the connection");

    fixture.run("-o SetEnv=LC_SESSION=two", "true").await.expect(0, "", "");
    pipe(&fixture, &format!("localhost:{port}")).await.expect(255, "", "as one of: ssh-one, ssh-two");
    let _tunnel = fixture.spawn(&format!("-N -L ./socket:ssh-two:{port}"), USER, "");
    assert_eq!(call(&fixture, "socket", "text").await, "TEXT");

    *fixture.accounts.refusal.lock() = Some(market::ErrorKind::Forbidden.error("suspended"));
    let mut open_stream = UnixStream::connect(fixture.directory.path().join("socket")).await.unwrap();
    assert_eq!(bounded(open_stream.read(&mut [0])).await.unwrap_or(0), 0, "the refusal ends the connection");
    fixture.wait_for_phases(&[Ready, Ready]).await;
}

#[tokio::test]
async fn forwarded_connections_are_limited_and_released() {
    let (fixture, port) = (Fixture::start(|options| options.forwards_per_account = 1).await, serve_upper_case().await);
    fixture.run("-o SetEnv=LC_SESSION=one", "true").await.expect(0, "", "");
    let connection = fixture.connect().await;
    let open = || connection.channel_open_direct_tcpip("localhost", port.into(), "127.0.0.1", 0);
    let first = bounded(open()).await.unwrap();
    pipe(&fixture, &format!("localhost:{port}")).await.expect(255, "", "too many forwarded connections");
    first.close().await.unwrap();
    eventually("a free slot", open).await;
}
