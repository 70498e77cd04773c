//! Durability and the stored format.
//!
//! Creating the fixture's account emits events 1 to 3, and each record write emits a `#commit`.

use crate::*;
use atproto_server::{Listener, Listeners, SECRET_KEY_PREFIX};
use std::sync::Arc;
use store::{KeyRange, Op, Store, Txn};

/// Starts a network whose PDS uses a duplicate of `socket`, so that the port stays reserved across restarts.
async fn start(directory: &std::path::Path, socket: &std::net::TcpListener) -> LocalNetwork {
    socket.set_nonblocking(true).unwrap();
    let pds = Listener::new(socket.try_clone().unwrap().try_into().unwrap()).unwrap();
    let store = Arc::new(store::Embedded::open(directory, Default::default()).unwrap());
    LocalNetwork::start(store, Listeners { pds, ..Listeners::loopback().await.unwrap() }, Options::for_tests())
        .await
        .unwrap()
}

#[tokio::test]
async fn accounts_sessions_records_and_cursors_survive_restarts() {
    let directory = test_support::tempdir();
    let [socket, other_socket] = ["127.0.0.1:0"; 2].map(|address| std::net::TcpListener::bind(address).unwrap());
    let mut fixture = Fixture::with_network(start(directory.path(), &socket).await).await;
    let (oauth_client, _) = oauth::signed_in(&fixture).await;
    fixture.write("createRecord", json!({"rkey": "a"})).await.unwrap();
    let mut frames = vec!["#identity 1", "#account 2", "#commit 3", "#commit 4"];
    expect_frames(&mut subscribe(fixture.network.relay_url(), 0).await, &frames).await;
    fixture.network.shutdown().await;

    fixture.network = start(directory.path(), &socket).await;
    assert_eq!(fixture.repos_with_notes().await, json!([{"did": fixture.did}]));
    assert_error(fixture.write("createRecord", json!({"rkey": "a"})).await, "already exists");
    oauth::write(&oauth_client, &fixture.did, "createRecord", NOTES).await.unwrap();
    fixture.network.shutdown().await;

    // Restart on another port. The account keeps its ID (DID), and an `#identity` event announces the new address.
    let moved = Fixture::with_network(start(directory.path(), &other_socket).await).await;
    assert_eq!(moved.did, fixture.did);
    let document = moved.network.resolver().resolve_did(&moved.did).await.unwrap();
    assert_eq!(document.pds().as_ref(), Some(moved.network.pds_url()));
    moved.write("deleteRecord", json!({"rkey": "a"})).await.unwrap();
    frames.extend(["#commit 5", "#identity 6", "#commit 7"]);
    expect_frames(&mut subscribe(moved.network.relay_url(), 0).await, &frames).await;
}

/// An alias is an additional name in the account's identity document, set by a signed change (a PLC operation). The
/// server rewrites that document when it moves to another port.
#[tokio::test]
async fn an_alias_needs_a_password_session_and_survives_a_move() {
    let directory = test_support::tempdir();
    let [socket, other_socket] = ["127.0.0.1:0"; 2].map(|address| std::net::TcpListener::bind(address).unwrap());
    let fixture = Fixture::with_network(start(directory.path(), &socket).await).await;
    let names = [format!("at://{HANDLE}"), "https://alias.test".into()];
    let sign = |names: &[String]| {
        Call::procedure("com.atproto.identity.signPlcOperation").json(&json!({"alsoKnownAs": names}))
    };
    let (oauth_client, _) = oauth::signed_in(&fixture).await;
    assert_error(oauth_client.call::<Value>(&fixture.did, &sign(&names)).await, "needs a sign-in with the password");
    assert_error(fixture.pds.call::<Value>(&sign(&names[1..])).await, "the first entry of alsoKnownAs");
    let signed = fixture.pds.call(&sign(&names)).await.unwrap();
    fixture.pds.call::<()>(&Call::procedure("com.atproto.identity.submitPlcOperation").json(&signed)).await.unwrap();
    fixture.network.shutdown().await;

    let moved = start(directory.path(), &other_socket).await;
    assert_eq!(moved.resolver().resolve_did(&fixture.did).await.unwrap().also_known_as, names);
}

#[tokio::test]
async fn keys_stay_under_the_secret_prefix_and_passwords_and_tokens_are_hashed() {
    let store = Arc::new(store::Memory::new(Default::default()));
    let network = LocalNetwork::start(store.clone(), Listeners::loopback().await.unwrap(), Options::for_tests()).await;
    let fixture = Fixture::with_network(network.unwrap()).await;
    let session = json!(oauth::signed_in(&fixture).await.1);
    let entries = store.range(&KeyRange::prefix(""), Default::default()).await.unwrap().entries;
    let keys_containing = |text: &Value| -> Vec<_> {
        let matches =
            entries.iter().filter(|entry| String::from_utf8_lossy(&entry.value).contains(text.as_str().unwrap()));
        matches.map(|entry| entry.key.clone()).collect()
    };
    let signing_key = json!(fixture.network.signing_key(&fixture.did).await.unwrap());
    assert_eq!(keys_containing(&signing_key), [format!("{SECRET_KEY_PREFIX}credentials/{}", fixture.did)]);
    for text in [&json!(PASSWORD), &session["access_token"], &session["refresh_token"]] {
        assert!(keys_containing(text).is_empty());
    }
}

#[tokio::test]
async fn a_newer_format_is_refused_untouched() {
    let store = Arc::new(store::Memory::new(Default::default()));
    // The current format is 1. The byte 2 is the number 2 in CBOR.
    let ops = vec![Op::Put { key: "atproto/format".into(), value: vec![2].into() }];
    store.commit(Txn { ops, ..Txn::default() }).await.unwrap();
    let revision = store.revision();
    let result = LocalNetwork::start(store.clone(), Listeners::loopback().await.unwrap(), Options::for_tests()).await;
    assert_error(result.map(drop), "has format 2");
    assert_eq!(store.revision(), revision);
}
