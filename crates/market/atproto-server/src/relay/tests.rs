//! Runs the relay against a mock PDS that sends invalid events.
//!
//! The relay must drop a commit that is malformed, forged, repeated or for another server's account. If a signed commit
//! does not match the changes that its event lists, the relay must download the repository and send a `#sync` event
//! instead.

use super::*;
use crate::db::Batch;
use crate::plc::{Change, DidData, Operation};
use crate::repo::{Commit, Nodes, RecordOp, tree};
use crate::{Listener, LocalNetwork, web};
use atproto::event_stream::{Frame, Subscription};
use atproto::http::{Request, append_path};
use atproto::{Curve, SigningKey, Tid, data};
use serde_json::Value;

#[tokio::test]
async fn only_verified_events_are_forwarded() {
    let network = LocalNetwork::in_memory(Options::for_tests()).await.unwrap();
    let (http, listener) = (network.resolver().http().clone(), Listener::loopback(0).await.unwrap());
    let [key, wrong_key] = [Curve::K256; 2].map(SigningKey::generate);
    let publish = async |pds: &Url, signing_key: &SigningKey, genesis: Option<&Operation>| {
        let handle = "a.test".parse().unwrap();
        let data = DidData::for_account(&handle, pds, &signing_key.public_key(), vec![key.public_key()]);
        let operation = Operation::sign(Change::Set(data), genesis, &key);
        let url = append_path(network.plc_url(), &format!("/{}", genesis.unwrap_or(&operation).did()));
        let response = http.send(Request::post(url, "application/json", json!(operation).to_string())).await.unwrap();
        assert_eq!(response.status, 200);
        operation
    };
    let genesis = publish(&listener.url, &key, None).await;
    let did = genesis.did();
    let hosted_elsewhere = publish(network.pds_url(), &key, None).await.did();

    let (root, empty_tree) = (tree::empty_root(), || [(tree::empty_root(), tree::EMPTY_NODE)].into());
    let empty_commit = |commit: &Commit| commit.event(None, Vec::new(), empty_tree()).unwrap();
    let forged = Commit::sign(did.clone(), Tid::now(), root, &wrong_key);
    let foreign = Commit::sign(hosted_elsewhere, Tid::now(), root, &key);
    let valid = Commit::sign(did.clone(), Tid::now(), root, &key);
    // This commit creates a record, but its event lists no operation.
    let ops = [RecordOp::new("com.example.note/a", None, Some(root))];
    let update = tree::update(Nodes::in_memory(empty_tree()), root, &ops).await.unwrap();
    let unproven = Commit::sign(did.clone(), Tid::now(), update.root, &key);
    let car = unproven.to_car(update.added).unwrap();
    let events = vec![
        Frame::message("#commit", &json!({"repo": did})).unwrap(),
        empty_commit(&forged),
        empty_commit(&foreign),
        empty_commit(&valid),
        empty_commit(&valid),
        unproven.event(Some(&valid), Vec::new(), update.proof).unwrap(),
    ];

    let (db, _) = Db::open(Arc::new(store::Memory::new(Default::default()))).await.unwrap();
    let log = EventLog::new(db, "mock", 100, &Shutdown::new());
    log.commit(Batch::default(), events).await.unwrap();
    let mock = Router::new()
        .route("/xrpc/com.atproto.server.describeServer", get("{}"))
        .route("/xrpc/com.atproto.sync.getRepo", get(car))
        .route("/xrpc/com.atproto.sync.subscribeRepos", log.route());
    web::serve(listener.socket, mock, &Shutdown::new());

    let relay = xrpc::Client::new(http.clone(), network.relay_url().clone());
    let mut firehose = Subscription::open(&relay, &Call::query("com.atproto.sync.subscribeRepos")).await.unwrap();
    let crawl = Call::procedure("com.atproto.sync.requestCrawl").json(&json!({"hostname": listener.url.authority()}));
    relay.call::<()>(&crawl).await.unwrap();
    let mut expect = async |expected_kind: &str, rev: Option<&Tid>| {
        let frame = tokio::time::timeout(test_support::WAIT_TIMEOUT, firehose.next()).await;
        let Ok(Ok(Some(Frame::Message { kind, body }))) = frame else { panic!("{frame:?}") };
        assert_eq!((kind.as_str(), &data::to_json(&body)["rev"]), (expected_kind, &json!(rev)));
    };
    expect("#commit", Some(&valid.rev)).await;
    expect("#sync", Some(&unproven.rev)).await;
    let list = Call::query("com.atproto.sync.listReposByCollection").param("collection", "com.example.note");
    assert_eq!(relay.call::<Value>(&list).await.unwrap(), json!({"repos": [{"did": did}]}));

    // After a rotation, only the new key is accepted, although the old one was cached.
    let new_key = SigningKey::generate(Curve::P256);
    publish(&listener.url, &new_key, Some(&genesis)).await;
    let [outdated, rotated] = [&key, &new_key].map(|key| Commit::sign(did.clone(), Tid::now(), root, key));
    let mut events = vec![Frame::message("#identity", &json!({"did": did})).unwrap()];
    // The mock's repository is signed with the old key, so these commits must continue its history.
    let undo = vec![ops[0].inverse()];
    events
        .extend([&outdated, &rotated].map(|commit| commit.event(Some(&unproven), undo.clone(), empty_tree()).unwrap()));
    log.commit(Batch::default(), events).await.unwrap();
    expect("#identity", None).await;
    expect("#commit", Some(&rotated.rev)).await;
}

#[test]
fn host_names_become_origins() {
    for (hostname, expected) in [
        ("PDS.test", Some("https://pds.test/")),
        ("localhost:81", Some("http://localhost:81/")),
        ("pds.localhost:81", Some("http://pds.localhost:81/")),
        ("http://pds.test", Some("http://pds.test/")),
        ("pds.test/path", None),
        ("user@pds.test", None),
        ("", None),
    ] {
        assert_eq!(host_url(hostname).as_ref().map(Url::as_str), expected);
    }
}
