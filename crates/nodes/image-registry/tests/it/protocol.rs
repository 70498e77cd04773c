//! Uploads, downloads, lists and deletions.

use oci::Digest;
use serde_json::json;

use crate::fixture::{Fixture, MIB, broken_body, manifest};

#[tokio::test]
async fn a_chunked_upload_continues_after_a_broken_chunk() {
    let fixture = Fixture::new(16);
    let (upload, digest) = (fixture.begin_upload("web").await, Digest::of(b"abcdef"));
    let patch = format!("PATCH {upload}");
    assert_eq!(fixture.send(&patch, &[("content-range", "0-2")], b"abc").await.header("range"), "0-2");
    assert_eq!(fixture.stream(&patch, &[], broken_body(2 * MIB)).await.outcome(), "400 BLOB_UPLOAD_INVALID");
    assert_eq!(fixture.call(&format!("GET {upload}")).await.header("range"), "0-2");
    assert_eq!(fixture.send(&patch, &[("content-range", "4-5")], b"ef").await.outcome(), "416 SIZE_INVALID");
    let elsewhere = patch.replace("/web/", "/other/");
    assert_eq!(fixture.send(&elsewhere, &[], b"def").await.outcome(), "404 BLOB_UPLOAD_UNKNOWN");

    let created = fixture.send(&format!("PUT {upload}?digest={digest}"), &[], b"def").await;
    let get = format!("GET {}", created.header("location"));
    assert_eq!(fixture.call(&get).await.body(), b"abcdef");
    assert_eq!(fixture.send(&patch, &[], b"more").await.outcome(), "404 BLOB_UPLOAD_UNKNOWN");
    for (range, expected) in [("bytes=4-", "ef"), ("bytes=1-2", "bc"), ("bytes=-1", "f"), ("bytes=3-99", "def")] {
        let reply = fixture.send(&get, &[("range", range)], b"").await;
        assert_eq!((reply.outcome().as_str(), reply.body()), ("206", expected.as_bytes()), "{range}");
    }
    assert_eq!(fixture.send(&get, &[("range", "bytes=6-")], b"").await.outcome(), "416 SIZE_INVALID");
}

#[tokio::test]
async fn content_must_match_its_digest_and_its_manifest() {
    let fixture = Fixture::new(16);
    let line = format!("POST /v2/web/blobs/uploads/?digest={}", Digest::of(b"expected"));
    assert_eq!(fixture.send(&line, &[], b"other").await.outcome(), "400 DIGEST_INVALID");
    let put = "PUT /v2/web/manifests/1";
    assert_eq!(fixture.send(put, &[], &manifest(b"blob")).await.outcome(), "400 MANIFEST_BLOB_UNKNOWN");
    assert_eq!(fixture.file_counts(), [0, 0]);

    fixture.push_blob("web", b"blob").await;
    let wrong_size = String::from_utf8(manifest(b"blob")).unwrap().replace("\"size\":4", "\"size\":5");
    assert_eq!(fixture.send(put, &[], wrong_size.as_bytes()).await.outcome(), "400 MANIFEST_INVALID");
    assert_eq!(fixture.send(put, &[], &vec![b' '; 2 * MIB]).await.outcome(), "400 MANIFEST_INVALID");
    let by_digest = format!("PUT /v2/web/manifests/{}", Digest::of(b"other"));
    assert_eq!(fixture.send(&by_digest, &[], &manifest(b"blob")).await.outcome(), "400 DIGEST_INVALID");
    assert_eq!(fixture.registry.images().unwrap(), []);
}

#[tokio::test]
async fn lists_have_pages() {
    let fixture = Fixture::new(16);
    for (repository, tag) in [("web", "b"), ("web", "a"), ("web", "c"), ("shop/api", "1")] {
        fixture.push_image(repository, tag, b"blob").await;
    }
    let first = fixture.call("GET /v2/web/tags/list?n=2").await;
    assert_eq!(first.json(), json!({"name": "web", "tags": ["a", "b"]}));
    assert_eq!(first.header("link"), "</v2/web/tags/list?n=2&last=b>; rel=\"next\"");
    let second = fixture.call("GET /v2/web/tags/list?n=2&last=b").await;
    assert_eq!((&second.json()["tags"], second.header("link")), (&json!(["c"]), ""));
    assert_eq!(fixture.call("GET /v2/_catalog").await.json(), json!({"repositories": ["shop/api", "web"]}));
    assert_eq!(fixture.call("GET /v2/other/tags/list").await.outcome(), "404 NAME_UNKNOWN");
}

#[tokio::test]
async fn a_shared_blob_is_deleted_with_its_last_image() {
    let fixture = Fixture::new(16);
    let digest = fixture.push_image("web", "1", b"blob").await;
    let mount = |content: &[u8]| format!("POST /v2/copy/blobs/uploads/?mount={}&from=web", Digest::of(content));
    assert_eq!(fixture.call(&mount(b"blob")).await.outcome(), "201");
    let upload = fixture.call(&mount(b"missing")).await;
    assert_eq!(fixture.call(&format!("DELETE {}", upload.header("location"))).await.outcome(), "204");
    assert_eq!(fixture.send("PUT /v2/copy/manifests/1", &[], &manifest(b"blob")).await.outcome(), "201");

    assert_eq!(fixture.call(&format!("DELETE /v2/web/manifests/{digest}")).await.outcome(), "202");
    assert_eq!(fixture.call("GET /v2/web/manifests/1").await.outcome(), "404 MANIFEST_UNKNOWN");
    assert_eq!(fixture.call("DELETE /v2/copy/manifests/1").await.outcome(), "202");
    assert_eq!(fixture.call(&format!("GET /v2/copy/manifests/{digest}")).await.body(), manifest(b"blob"));
    assert_eq!(fixture.file_counts(), [2, 0]);
    assert_eq!(fixture.call(&format!("DELETE /v2/copy/manifests/{digest}")).await.outcome(), "202");
    assert_eq!(fixture.file_counts(), [0, 0]);
}
