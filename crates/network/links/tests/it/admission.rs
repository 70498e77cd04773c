//! A server's gate for new peers, and the accounts of its connections.

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use links::admission::Admission;
use links::{Endpoint, Error, SecretKey, testing};

use crate::support::*;

#[tokio::test]
async fn an_overloaded_server_refuses_new_peers_and_serves_the_others() {
    let is_overloaded = Arc::new(AtomicBool::new(true));
    let admission = Admission::new(NonZeroUsize::MIN, {
        let is_overloaded = Arc::clone(&is_overloaded);
        move || if is_overloaded.load(Ordering::Relaxed) { Duration::from_secs(1) } else { Duration::ZERO }
    });
    let server = bind(testing::options()).await;
    server.set_admission(admission.clone());
    let mut admitted = Vec::new();
    let (refused, error) = with_timeout(async {
        loop {
            let client = testing::endpoint().await.client(server.ticket());
            match client.open(ECHO).await {
                Ok(stream) => admitted.push((client, stream)),
                Err(error) => return (client, error),
            }
        }
    })
    .await;
    assert!(matches!(&error, Error::Connect(cause) if cause.contains("refused")), "{error}");
    assert_eq!(admission.status().waiting_peers, 1);
    ping(&mut admitted[0].1).await.unwrap();

    is_overloaded.store(false, Ordering::Relaxed);
    wait_for_echo(&refused).await;
    assert_eq!(admission.status().waiting_peers, 0);
}

#[tokio::test]
async fn an_endpoint_refuses_connections_until_it_serves_a_protocol() {
    let server = testing::endpoint().await;
    let client = testing::endpoint().await.client(server.ticket());
    assert!(matches!(client.open(ECHO).await, Err(Error::Connect(cause)) if cause.contains("refused")));
    server.serve(ECHO, echo);
    wait_for_echo(&client).await;
}

#[tokio::test]
async fn a_peer_is_charged_until_its_last_connection_closes() {
    let admission = Admission::new(NonZeroUsize::MIN, || Duration::ZERO);
    let server = bind(testing::options()).await;
    server.set_admission(admission.clone());
    let peer = testing::endpoint().await;
    let _stream = open_echo(&peer.client(server.ticket())).await.unwrap();
    assert_eq!(admission.account_of(peer.id()), None);
    admission.charge(peer.id(), "account");
    assert_eq!(admission.account_of(peer.id()).as_deref(), Some("account"));

    peer.close().await;
    with_timeout(async {
        while admission.account_of(peer.id()).is_some() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_server_acknowledges_packets_while_its_runtime_is_blocked() {
    let server = Endpoint::bind_server(SecretKey::generate(), testing::options(), None).await.unwrap();
    server.serve(ECHO, echo);
    let address = address_of(&server);
    let (report_echo, echoed) = tokio::sync::oneshot::channel();
    let (report_block, blocked) = tokio::sync::oneshot::channel();
    let client = async move {
        let endpoint = plain_iroh_endpoint().await;
        let connection = endpoint.connect(address, ECHO).await.unwrap();
        let (mut send, mut receive) = connection.open_bi().await.unwrap();
        send.write_all(b"hello!").await.unwrap();
        receive.read_exact(&mut [0]).await.unwrap();
        report_echo.send(()).unwrap();
        blocked.await.unwrap();
        send.finish().unwrap();
        send.stopped().await.unwrap()
    };
    let thread = std::thread::spawn(|| tokio::runtime::Runtime::new().unwrap().block_on(with_timeout(client)));
    echoed.await.unwrap();
    report_block.send(()).unwrap();
    assert_eq!(thread.join().unwrap(), None);
}
