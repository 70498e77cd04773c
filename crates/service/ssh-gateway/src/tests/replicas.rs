//! A client of one gateway, whose account belongs to the gateway of another replica.

use super::fixture::{ACCOUNT_ID, Fixture, USER, bounded, outcome};
use rental::Phase;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use transport::owners::testing::Replicas;
use transport::tcp::Acceptor;

/// Returns the gateway to which the client connects, and the owner.
async fn start_pair(replicas: &Replicas) -> (Fixture, Fixture) {
    replicas.assign(ACCOUNT_ID, "owner");
    let front = Fixture::start(|options| options.owners = Some(replicas.replica("front"))).await;
    (front, Fixture::start(|options| options.owners = Some(replicas.replica("owner"))).await)
}

#[tokio::test]
async fn a_session_runs_on_the_owner_and_ends_with_its_client() {
    let (front, owner) = start_pair(&Replicas::default()).await;
    let command = "echo $LC_WORD; echo problem >&2; exit 7";
    front.run("-o SetEnv=LC_WORD=forwarded", command).await.expect(7, "forwarded\n", "problem");
    front.run("-o SetEnv=LC_SESSION=Invalid", "true").await.expect(1, "", "LC_SESSION must have");
    front.hold("").await.kill().await.unwrap();
    owner.wait_for_phases(&[Phase::Ended, Phase::Ended]).await;
    assert!(front.vms.requests.lock().is_empty());
}

#[tokio::test]
async fn a_port_is_forwarded_through_the_owner() {
    let (front, _owner) = start_pair(&Replicas::default()).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let forward = format!("-W 127.0.0.1:{}", listener.local_addr().unwrap().port());
    front.run(&forward, "").await.expect(255, "", "you have no VM to forward to");

    front.run("-o SetEnv=LC_SESSION=web", "true").await.expect(0, "", "");
    let ssh = front.spawn(&forward, USER, "");
    let greet = async { Acceptor::new(&listener, "the test").accept().await.0.write_all(b"hello").await.unwrap() };
    tokio::join!(outcome(ssh), bounded(greet)).0.expect(0, "hello", "");
}

#[tokio::test]
async fn a_session_ends_with_an_explanation_when_its_account_moves() {
    let replicas = Replicas::default();
    let (front, _owner) = start_pair(&replicas).await;
    let mut session = front.hold("").await;
    let _open_input = session.stdin.take();
    replicas.assign(ACCOUNT_ID, "front");
    outcome(session).await.expect(1, "", "has moved to another replica");
    front.run("", "echo local").await.expect(0, "local\n", "");
    assert_eq!(front.vms.requests.lock().len(), 1);
}
