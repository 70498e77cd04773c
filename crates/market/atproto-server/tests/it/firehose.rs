//! Event streams, and the relay's index.
//!
//! Creating the fixture's account emits events 1 to 3, and each write of a note record emits a `#commit`. `subscribe`
//! starts after the given number, and frames are written as `KIND NUMBER`.

use crate::*;

#[tokio::test]
async fn cursors_replay_the_retained_events() {
    let fixture = Fixture::with_options(Options { retained_events: 2, ..Options::for_tests() }).await;
    let url = fixture.network.pds_url();
    expect_frames(&mut subscribe(url, 0).await, &["#info OutdatedCursor", "#account 2", "#commit 3"]).await;
    expect_frames(&mut subscribe(url, 4).await, &["FutureCursor"]).await;
    let mut events = subscribe(url, 2).await;
    fixture.write("createRecord", json!({})).await.unwrap();
    expect_frames(&mut events, &["#commit 3", "#commit 4"]).await;
}

#[tokio::test]
async fn the_relay_lists_a_repository_while_it_has_records() {
    let fixture = Fixture::new().await;
    let mut events = subscribe(fixture.network.relay_url(), 0).await;
    expect_frames(&mut events, &["#identity 1", "#account 2", "#commit 3"]).await;
    let (listed, empty) = (json!([{"did": fixture.did}]), json!([]));
    for (method, rkey, frame, expected) in [
        ("createRecord", "a", "#commit 4", &listed),
        ("createRecord", "b", "#commit 5", &listed),
        ("deleteRecord", "a", "#commit 6", &listed),
        ("deleteRecord", "b", "#commit 7", &empty),
        ("createRecord", "a", "#commit 8", &listed),
    ] {
        fixture.write(method, json!({"rkey": rkey})).await.unwrap();
        expect_frames(&mut events, &[frame]).await;
        assert_eq!(fixture.repos_with_notes().await, *expected);
    }
    fixture.network.tombstone(&fixture.did).await.unwrap();
    expect_frames(&mut events, &["#account 9", "#identity 10"]).await;
    assert_eq!(fixture.repos_with_notes().await, empty);
}
