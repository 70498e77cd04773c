//! Tests an account's memory budget: decoded objects, request bodies, unsent responses and watch events.

use super::*;
use crate::support::{get, send_with};
use api::account::{MAX_MEMORY_BYTES_ANNOTATION, MemoryShare, account_of};
use apimachinery::{parse::yaml, protobuf};
use bytes::Bytes;
use controller_runtime::Body;
use http_body_util::BodyExt as _;
use std::time::Duration;
use test_support::{WAIT_TIMEOUT, eventually, eventually_true};

const REPLICA_SETS: &str = "/apis/apps/v1/namespaces/default/replicasets";
const MIB: u64 = 1 << 20;

async fn share(env: &TestServer, cluster: &str, purpose: &str) -> MemoryShare {
    env.server.registry().account_memory(account_of(cluster).unwrap()).await.unwrap().shares[purpose]
}

async fn wait_until_unused(env: &TestServer, cluster: &str, purpose: &str) {
    eventually("the memory to be refunded", || async {
        let used = share(env, cluster, purpose).await.used;
        if used == 0 { Ok(()) } else { Err(format!("{purpose} use {used} bytes")) }
    })
    .await;
}

/// A ReplicaSet that is small in the store and large when it is decoded.
fn replica_set(name: &str, volumes: usize) -> Value {
    let volumes: Vec<Value> = (0..volumes).map(|index| json!({"name": format!("v{index}"), "emptyDir": {}})).collect();
    let spec = json!({"containers": [{"name": "c", "image": "x"}], "volumes": volumes});
    json!({"metadata": {"name": name, "finalizers": ["example.com/keep"]}, "spec": {
        "selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": spec},
    }})
}

/// Creates ConfigMaps of 900 kB each, and returns their names.
async fn fill(client: &impl Transport, count: usize) -> Vec<String> {
    let names: Vec<String> = (0..count).map(|index| format!("c{index:02}")).collect();
    for name in &names {
        let object = json!({"metadata": {"name": name, "labels": {"a": "b"}}, "data": {"k": "x".repeat(900_000)}});
        assert_eq!(post(client, CONFIG_MAPS, object).await.status, 201);
    }
    names
}

/// Sends a GET and does not read the body.
async fn open(client: &impl Transport, path: &str) -> http::Response<Body> {
    client.send(http::Request::get(path).body(Bytes::new()).unwrap()).await.unwrap()
}

/// Reads a watch until it has sent `count` events.
async fn read_events(watch: &mut Body, count: usize) -> Vec<Value> {
    let (mut text, mut lines) = (String::new(), 0);
    while lines < count {
        let frame = tokio::time::timeout(WAIT_TIMEOUT, watch.frame()).await.unwrap().unwrap().unwrap();
        let data = std::str::from_utf8(frame.data_ref().unwrap()).unwrap();
        lines += data.matches('\n').count();
        text.push_str(data);
    }
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn decoded_objects_are_limited_and_can_be_deleted_above_the_limit() {
    let env = start().await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    annotate(&env, ALICE, MAX_MEMORY_BYTES_ANNOTATION, "plenty").await.expect(422);
    let (client, _) = owner(&env, ALICE, &cluster).await;
    post(&client, REPLICA_SETS, replica_set("huge", 9000)).await.expect_error(413, "when decoded");
    for name in ["a", "b"] {
        post(&client, REPLICA_SETS, replica_set(name, 1000)).await.expect(201);
    }
    let used = share(&env, &cluster, "objects").await.used;
    assert!((3 * MIB..8 * MIB).contains(&used), "{used}");
    assert_eq!(env.metric(r#"socialweb_account_memory_bytes{purpose="objects"}"#).await, Some(used as f64));

    let env = restart(env).await;
    assert_eq!(share(&env, &cluster, "objects").await.used, used, "the recount after a restart should match");
    annotate(&env, ALICE, MAX_MEMORY_BYTES_ANNOTATION, "0").await.expect(200);
    let (client, _) = owner(&env, ALICE, &cluster).await;
    post(&client, REPLICA_SETS, replica_set("c", 1)).await.expect_error(429, "memory budget for decoded objects");
    assert_eq!(get(&client, REPLICA_SETS).await.expect(200)["items"].as_array().unwrap().len(), 2);
    delete(&client, REPLICA_SETS).await;
    let status = json!({"status": {"conditions": [{"type": "Deleting", "status": "True"}]}});
    send(&controller(&env), "PATCH", &format!("/clusters/{cluster}{REPLICA_SETS}/a/status"), status).await.expect(200);
    for name in ["a", "b"] {
        remove_finalizers(&client, &format!("{REPLICA_SETS}/{name}")).await;
    }
    assert_eq!(share(&env, &cluster, "objects").await.used, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_is_too_large_to_decode_is_refused_in_every_encoding() {
    let env = start().await;
    let (client, _) = owner(&env, ALICE, &create_cluster(&env, ALICE, "ci").await).await;
    let field = |number: u8, payload: &[u8]| {
        let length = payload.len();
        let header = [number << 3 | 2, length as u8 | 0x80, (length >> 7) as u8 | 0x80, (length >> 14) as u8];
        [&header, payload].concat()
    };
    let owner_references = field(1, &b"\x6a\x02\x0a\x00".repeat(300_000));
    let type_meta = [field(1, b"v1"), field(2, b"ConfigMap")].concat();
    let bodies = [
        ("POST", "application/json", format!("[{}0]", "0,".repeat(1_400_000)).into_bytes()),
        ("PATCH", "application/merge-patch+json", format!("[{}0]", r#"{"a":0},"#.repeat(100_000)).into_bytes()),
        ("POST", "application/yaml", format!("a: [{}0]", "0,".repeat(1_400_000)).into_bytes()),
        ("PATCH", "application/apply-patch+yaml", format!("a:\n{}", "- a: 0\n".repeat(60_000)).into_bytes()),
        ("POST", protobuf::MEDIA_TYPE, [&b"k8s\0"[..], &field(1, &type_meta), &field(2, &owner_references)].concat()),
    ];
    for (method, media_type, body) in bodies {
        let path = if method == "POST" { CONFIG_MAPS.to_owned() } else { format!("{CONFIG_MAPS}/a?fieldManager=m") };
        let response = send_with(&client, method, &path, &[("content-type", media_type)], body.into()).await;
        response.expect_error(413, "when decoded");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_list_larger_than_the_budget_is_complete_in_every_format() {
    let env = start().await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    let (client, _) = owner(&env, ALICE, &cluster).await;
    let names = fill(&client, 19).await;
    annotate(&env, ALICE, MAX_MEMORY_BYTES_ANNOTATION, "16Mi").await.expect(200);
    let selected = format!("{CONFIG_MAPS}?labelSelector=a");
    let list = async |accept: &str| send_with(&client, "GET", &selected, &[("accept", accept)], Bytes::new()).await;
    let names_of = |items: &Value, pointer: &str| -> Vec<String> {
        let items = items.as_array().unwrap().iter();
        items.map(|item| item.pointer(pointer).unwrap().as_str().unwrap().to_owned()).collect()
    };
    let protobuf_or_json = format!("{}, */*", protobuf::MEDIA_TYPE);
    for accept in ["application/json", &protobuf_or_json] {
        assert_eq!(names_of(&list(accept).await.expect(200)["items"], "/metadata/name"), names, "{accept}");
        wait_until_unused(&env, &cluster, "responses").await;
    }
    assert_eq!(names_of(&list("application/json;as=Table").await.expect(200)["rows"], "/cells/0"), names);
    wait_until_unused(&env, &cluster, "responses").await;
    let metadata = list("application/yaml;as=PartialObjectMetadataList").await;
    let parsed: Value = serde_json::from_str(&yaml::to_json(&metadata.bytes).unwrap()).unwrap();
    assert_eq!(
        (names_of(&parsed["items"], "/metadata/name"), yaml::from_json(&parsed)),
        (names.clone(), metadata.text())
    );
    assert_eq!(list(protobuf::MEDIA_TYPE).await.status, 413);

    let page = get(&client, &format!("{selected}&limit=500")).await.expect(200);
    assert_eq!(names_of(&page["items"], "/metadata/name"), names[..4]);
    assert!(page["metadata"]["continue"].is_string());

    let mut watch = open(&client, &format!("{selected}&watch=true")).await.into_body();
    assert_eq!(names_of(&read_events(&mut watch, names.len()).await.into(), "/object/metadata/name"), names);
    drop(watch);
    assert_eq!(send(&client, "DELETE", &selected, Value::Null).await.expect(200)["status"], "Success");
    assert_eq!(get(&client, &selected).await.expect(200)["items"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_readers_stay_within_the_budget_and_block_only_large_reads() {
    let env = start().await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    let (client, _) = owner(&env, ALICE, &cluster).await;
    fill(&client, 12).await;
    send(&client, "PATCH", &format!("{CONFIG_MAPS}/c00"), json!({"metadata": {"finalizers": ["a/b"]}}))
        .await
        .expect(200);
    annotate(&env, ALICE, MAX_MEMORY_BYTES_ANNOTATION, "128Mi").await.expect(200);
    share(&env, &cluster, "responses").await;

    let (reader, _) = owner(&env, ALICE, &cluster).await;
    let mut stalled = Vec::new();
    for path in [CONFIG_MAPS.to_owned(), format!("{CONFIG_MAPS}/c01")] {
        while stalled.len() < 30 {
            let response = open(&reader, &path).await;
            if response.status() == 429 {
                break;
            }
            stalled.push(response);
        }
    }
    let responses = share(&env, &cluster, "responses").await;
    assert!(stalled.len() < 30 && responses.used <= responses.limit, "{responses:?}");
    get(&client, CONFIG_MAPS).await.expect_error(429, "memory budget for unsent responses");

    get(&client, "/api/v1/namespaces").await.expect(200);
    get(&controller(&env), &format!("/clusters/{cluster}{CONFIG_MAPS}/c00")).await.expect(200);
    delete(&client, &format!("{CONFIG_MAPS}/c00")).await;
    remove_finalizers(&client, &format!("{CONFIG_MAPS}/c00")).await;
    get(&client, &format!("{CONFIG_MAPS}/c00")).await.expect(404);
    drop(stalled);
    wait_until_unused(&env, &cluster, "responses").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stalled_responses_are_closed_and_idle_watches_are_not() {
    let env = start().await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    fill(&owner(&env, ALICE, &cluster).await.0, 6).await;
    let options = Options { request_timeout: Duration::from_secs(8), ..Options::default() };
    let env = start_with(builder(Arc::clone(env.server.registry().store()), options).await).await;
    let mut clients = Vec::new();
    for _ in 0..3 {
        clients.push(owner(&env, ALICE, &cluster).await.0);
    }
    let secrets = "/api/v1/namespaces/default/secrets";
    post(&clients[0], secrets, named("first")).await.expect(201);
    let mut idle = open(&clients[0], &format!("{secrets}?watch=true")).await.into_body();
    read_events(&mut idle, 1).await;
    let list = open(&clients[1], CONFIG_MAPS).await;
    let watch = open(&clients[2], &format!("{CONFIG_MAPS}?watch=true")).await;
    for (purpose, response) in [("watches", watch), ("responses", list)] {
        wait_until_unused(&env, &cluster, purpose).await;
        assert!(response.into_body().collect().await.is_err(), "{purpose}");
    }
    post(&clients[0], secrets, named("second")).await.expect(201);
    assert_eq!(read_events(&mut idle, 1).await[0]["object"]["metadata"]["name"], "second");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_ends_when_its_unsent_events_exceed_the_budget() {
    let env = start().await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    annotate(&env, ALICE, MAX_MEMORY_BYTES_ANNOTATION, "64Mi").await.expect(200);
    let (reader, _) = owner(&env, ALICE, &cluster).await;
    let watch = open(&reader, &format!("{CONFIG_MAPS}?watch=true&labelSelector=a")).await;
    let names = fill(&owner(&env, ALICE, &cluster).await.0, 9).await;
    eventually_true("unsent events", async || share(&env, &cluster, "watches").await.used >= MIB).await;
    // An event waits two seconds for room, and reading from the watch would make room.
    tokio::time::sleep(Duration::from_secs(3)).await;
    let watches = share(&env, &cluster, "watches").await;
    assert!((MIB..=watches.limit).contains(&watches.used), "{watches:?}");
    let events = tokio::time::timeout(WAIT_TIMEOUT, watch.into_body().collect()).await.unwrap().unwrap().to_bytes();
    assert!((1..names.len()).contains(&std::str::from_utf8(&events).unwrap().lines().count()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fork_is_charged_like_its_source() {
    let env = start().await;
    let cluster = create_cluster(&env, ALICE, "ci").await;
    post(&owner(&env, ALICE, &cluster).await.0, REPLICA_SETS, replica_set("a", 1000)).await.expect(201);
    let used = share(&env, &cluster, "objects").await.used;
    let registry = env.server.registry();
    let fork = async |name: &str| {
        let content = registry.read_cluster(&cluster).await?;
        let mut fork = registry.new_cluster(account_of(&cluster).unwrap(), name, json!({}), content.base_uid()).await?;
        fork.set_content(content);
        fork.stage().await?.publish().await
    };
    fork("first").await.unwrap();
    assert!(share(&env, &cluster, "objects").await.used.abs_diff(2 * used) < 100_000);
    annotate(&env, ALICE, MAX_MEMORY_BYTES_ANNOTATION, &(5 * used).to_string()).await.expect(200);
    let error = fork("second").await.unwrap_err();
    assert!(error.code == 429 && error.message.contains("decoded objects"), "{error}");
}
