//! Records, blobs and password sessions.
//!
//! The fixture is signed in to one account. Its `write` calls a method on the record of type `NOTES` with the key
//! `rkey`.

use crate::*;

async fn list_rkeys(fixture: &Fixture, params: &[(&str, &str)]) -> Vec<String> {
    let params = [params, &[("repo", HANDLE), ("collection", NOTES)]].concat();
    let output = query(&fixture.pds, "repo.listRecords", &params).await.unwrap();
    let uris = output["records"].as_array().unwrap().iter().map(|record| record["uri"].as_str().unwrap());
    uris.map(|uri| uri.rsplit('/').next().unwrap().into()).collect()
}

#[tokio::test]
async fn exactly_one_concurrent_swap_succeeds() {
    let fixture = Fixture::new().await;
    let first = fixture.write("putRecord", json!({"rkey": "a", "swapRecord": null})).await.unwrap();
    let swap = |n| fixture.write("putRecord", json!({"rkey": "a", "swapRecord": first["cid"], "record": {"n": n}}));
    let (succeeded, failed): (Vec<_>, _) =
        futures_util::future::join_all((0..5).map(swap)).await.into_iter().partition(Result::is_ok);
    assert_eq!(succeeded.len(), 1);
    failed.into_iter().for_each(|result| assert_error(result, "InvalidSwap"));
    let stored = query(&fixture.pds, "repo.getRecord", &[("repo", HANDLE), ("collection", NOTES), ("rkey", "a")]).await;
    assert_eq!(stored.unwrap()["cid"], succeeded[0].as_ref().unwrap()["cid"]);
    assert_error(fixture.write("putRecord", json!({"rkey": "a", "swapRecord": null})).await, "InvalidSwap");
    assert_error(fixture.write("createRecord", json!({"swapCommit": first["commit"]["cid"]})).await, "InvalidSwap");
}

#[tokio::test]
async fn batches_are_atomic_and_lists_are_paginated() {
    let fixture = Fixture::new().await;
    let apply = async |writes: &[(&str, &str)]| {
        let item = |(action, rkey): &(&str, &str)| {
            let kind = format!("com.atproto.repo.applyWrites#{action}");
            json!({"$type": kind, "collection": NOTES, "rkey": rkey, "value": {}})
        };
        fixture.write("applyWrites", json!({"writes": writes.iter().map(item).collect::<Value>()})).await
    };
    apply(&[("create", "a"), ("create", "b"), ("create", "c"), ("create", "d"), ("delete", "d")]).await.unwrap();
    assert_error(apply(&[("delete", "a"), ("create", "b")]).await, "already exists");
    assert_error(apply(&[("delete", "a"), ("update", "a")]).await, "does not exist");
    assert_error(apply(&[("delete", "a"); 201]).await, "at most 200");
    assert_eq!(list_rkeys(&fixture, &[("limit", "2")]).await, ["c", "b"]);
    assert_eq!(list_rkeys(&fixture, &[("cursor", "b")]).await, ["a"]);
    assert_eq!(list_rkeys(&fixture, &[("cursor", "a"), ("reverse", "true")]).await, ["b", "c"]);
}

#[tokio::test]
async fn invalid_writes_are_refused() {
    let fixture = Fixture::new().await;
    let other = fixture.network.ensure_account("second.test", PASSWORD).await.unwrap();
    let link = json!({"$link": atproto::data::blob_cid(b"").to_string()});
    for (fields, expected) in [
        (json!({"repo": other.did}), "Forbidden"),
        (json!({"rkey": "../a"}), "not a record key"),
        (json!({"rkey": "a".repeat(300)}), "at most 256 bytes"),
        (json!({"collection": "notes"}), "not an NSID"),
        (json!({"swapCommit": "latest"}), "not a version 1 CID"),
        (json!({"swapRecord": "latest"}), "not a version 1 CID"),
        (json!({"validate": true}), "does not validate"),
        (json!({"record": {"$type": "com.example.other"}}), "$type must be"),
        (json!({"record": {"n": 0.5}}), "53-bit integer"),
        (json!({"record": (0..40).fold(json!(1), |inner, _| json!({"a": inner}))}), "nested"),
        (json!({"record": {"text": "a".repeat(1_000_000)}}), "PayloadTooLarge"),
        (json!({"record": {"a": {"$type": "blob", "ref": link, "mimeType": "a/b", "size": 0}}}), "BlobNotFound"),
    ] {
        assert_error(fixture.write("createRecord", fields).await, expected);
    }
    assert_error(procedure(&client(fixture.network.pds_url()), "repo.createRecord", json!({})).await, "AuthMissing");
    assert!(list_rkeys(&fixture, &[]).await.is_empty());
}

#[tokio::test]
async fn malformed_cid_parameters_are_refused() {
    let fixture = Fixture::new().await;
    let params = [("did", fixture.did.as_str()), ("collection", NOTES), ("rkey", "a"), ("cid", "latest")];
    for method in ["repo.getRecord", "sync.getBlob"] {
        assert_error(query(&fixture.pds, method, &params).await, "not a version 1 CID");
    }
}

#[tokio::test]
async fn blobs_are_served_in_a_sandbox() {
    let fixture = Fixture::new().await;
    let upload = Call::procedure("com.atproto.repo.uploadBlob").bytes("text/html", "<p>");
    let uploaded: Value = fixture.pds.call(&upload).await.unwrap();
    fixture.write("createRecord", json!({"record": uploaded})).await.unwrap();
    let cid = uploaded["blob"]["ref"]["$link"].as_str().unwrap();
    assert_eq!(
        query(&fixture.pds, "sync.listBlobs", &[("did", fixture.did.as_str())]).await,
        Ok(json!({"cids": [cid]}))
    );
    let download = Call::query("com.atproto.sync.getBlob").param("did", &fixture.did).param("cid", cid);
    let response = http_client().send(download.to_request(fixture.network.pds_url())).await.unwrap();
    assert_eq!(response.body, "<p>");
    assert_eq!(response.header("content-security-policy"), Some("default-src 'none'; sandbox"));
}

#[tokio::test]
async fn reusing_a_refresh_token_ends_the_session() {
    let fixture = Fixture::new().await;
    let refresh = async |token: &Value| {
        procedure(&fixture.pds.with_bearer(secret(token)), "server.refreshSession", json!({})).await
    };
    let first = procedure(&fixture.pds, "server.createSession", json!({"identifier": HANDLE, "password": PASSWORD}))
        .await
        .unwrap();
    assert_error(refresh(&first["accessJwt"]).await, "ExpiredToken");
    let second = refresh(&first["refreshJwt"]).await.unwrap();
    assert_error(refresh(&first["refreshJwt"]).await, "ExpiredToken");
    assert_error(refresh(&second["refreshJwt"]).await, "ExpiredToken");
}

#[tokio::test]
async fn registration_is_closed_and_failed_sign_ins_are_limited() {
    let fixture = Fixture::new().await;
    let input = json!({"handle": "new.test", "identifier": HANDLE, "password": "wrong"});
    assert_error(procedure(&fixture.pds, "server.createAccount", input.clone()).await, "registration is closed");
    // The server allows 30 failed sign-ins per account in five minutes.
    for _ in 0..30 {
        assert_error(procedure(&fixture.pds, "server.createSession", input.clone()).await, "incorrect");
    }
    assert_error(procedure(&fixture.pds, "server.createSession", input).await, "RateLimitExceeded");
}
