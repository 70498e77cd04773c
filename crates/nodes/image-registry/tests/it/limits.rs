//! The storage limit, and the deletion of files that no image needs.

use std::fs::File;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use image_registry::{ErrorKind, Removal};
use jiff::{SignedDuration, Timestamp};
use oci::registry::{Transport as _, Url};

use crate::fixture::{Fixture, MIB};

#[tokio::test]
async fn a_push_above_the_limit_is_refused_and_leaves_nothing() {
    // The first body never arrives, and the second never ends.
    let declared = (&[("content-length", "8388608")][..], stream::pending().boxed());
    let undeclared =
        (&[][..], stream::repeat(Bytes::from(vec![0; MIB])).take(64).map(Ok).chain(stream::pending()).boxed());
    for (headers, body) in [declared, undeclared] {
        let fixture = Fixture::new(8);
        fixture.push_image("web", "1", b"published").await;
        fixture.push_blob("other", b"of a concurrent push").await;
        let used_bytes = fixture.registry.used_bytes().unwrap();

        fixture.push_blob("web", &vec![1; MIB]).await;
        let upload = fixture.begin_upload("web").await;
        let reply = fixture.stream(&format!("PATCH {upload}"), headers, body).await;
        assert_eq!(reply.outcome(), "413 DENIED");
        assert!(reply.json().to_string().contains("storage limit of 8 MiB"), "{}", reply.json());
        assert_eq!((fixture.file_counts(), fixture.registry.used_bytes().unwrap()), ([3, 0], used_bytes));
    }
}

#[tokio::test]
async fn unfinished_uploads_count_toward_the_limit() {
    let fixture = Fixture::new(8);
    for (repository, expected) in [("first", "202"), ("second", "413 DENIED")] {
        let upload = fixture.begin_upload(repository).await;
        assert_eq!(fixture.send(&format!("PATCH {upload}"), &[], &vec![0; 5 * MIB]).await.outcome(), expected);
    }
}

#[tokio::test]
async fn the_number_of_uploads_is_limited() {
    let fixture = Fixture::new(8);
    for _ in 0..130 {
        fixture.begin_upload("web").await;
    }
    assert_eq!(fixture.file_counts(), [0, 128]);
}

#[tokio::test]
async fn abandoned_pushes_expire() {
    let fixture = Fixture::new(8);
    fixture.push_image("web", "1", b"published").await;
    fixture.push_blob("web", b"abandoned").await;
    fixture.begin_upload("web").await;
    for (hours, expected) in [(0, [3, 1]), (2, [3, 0]), (7, [2, 0])] {
        fixture.registry.clean(Timestamp::now() + SignedDuration::from_hours(hours)).unwrap();
        assert_eq!(fixture.file_counts(), expected, "after {hours} hours");
    }
}

#[tokio::test]
async fn a_backup_postpones_the_deletion_of_blobs_but_not_pushes() {
    let fixture = Fixture::new(8);
    fixture.push_image("old", "1", b"old").await;
    let backup_lock = File::create(fixture.path("blobs.lock")).unwrap();
    backup_lock.lock_shared().unwrap();
    fixture.registry.remove(&"old".parse().unwrap(), &Removal::Repository).unwrap();
    fixture.push_image("new", "1", b"new").await;
    assert_eq!(fixture.file_counts(), [4, 0]);
    backup_lock.unlock().unwrap();
    fixture.registry.clean(Timestamp::now()).unwrap();
    assert_eq!(fixture.file_counts(), [2, 0]);
}

#[tokio::test]
async fn a_registry_with_a_newer_format_is_refused_untouched() {
    let fixture = Fixture::new(8);
    fixture.push_image("web", "1", b"published").await;
    let newer_index = r#"{"version": 2, "repositories": {}}"#;
    std::fs::write(fixture.path("index.json"), newer_index).unwrap();
    assert_eq!(fixture.registry.clean(Timestamp::now()).unwrap_err().kind(), ErrorKind::Unavailable);
    assert_eq!(fixture.call("GET /v2/web/manifests/1").await.outcome(), "503 UNAVAILABLE");
    assert_eq!(std::fs::read_to_string(fixture.path("index.json")).unwrap(), newer_index);
    assert_eq!(fixture.file_counts(), [2, 0]);
}

#[tokio::test]
async fn the_download_of_a_deleted_blob_ends() {
    let (fixture, layer) = (Fixture::new(8), vec![1; MIB]);
    fixture.push_image("web", "1", &layer).await;
    let url = Url::parse(&format!("http://registry.test/v2/web/blobs/{}", oci::Digest::of(&layer))).unwrap();
    let response = fixture.registry.send(http::Method::GET, &url, http::HeaderMap::new()).await.unwrap();
    let mut body = response.into_body();
    body.next().await.unwrap().unwrap();
    fixture.registry.remove(&"web".parse().unwrap(), &Removal::Repository).unwrap();
    assert!(body.next().await.unwrap().unwrap_err().to_string().contains("has no blob"));
}
