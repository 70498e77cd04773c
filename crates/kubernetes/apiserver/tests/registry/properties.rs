//! Properties that hold whatever a tenant writes: its keys stay below its cluster's prefix, and what is accepted can be
//! read and deleted.

use crate::support::*;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::{Config, TestRunner};
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeMap;

const GROUP: &str = "rbac.authorization.k8s.io";
const THINGS: &str = "/apis/rbac.authorization.k8s.io/v1/things";
const UID: &str = "00000000-0000-4000-8000-000000000001";

/// A valid object with a status, its collection's URL path, and its path in an archive.
#[derive(Clone, Debug)]
struct Sample {
    collection: &'static str,
    archive_path: &'static str,
    object: Value,
}

fn samples() -> Vec<Sample> {
    let mut crd = thing_crd(GROUP);
    crd["status"] = json!({
        "acceptedNames": {"plural": "things", "kind": "Thing"}, "storedVersions": ["v1"],
        "conditions": [{"type": "Established", "status": "True"}],
    });
    let service = json!({
        "spec": {"type": "NodePort", "clusterIP": "10.96.0.77", "clusterIPs": ["10.96.0.77"], "ports": [{"port": 80}]},
        "status": {"loadBalancer": {}},
    });
    let quota = json!({"spec": {"hard": {"count/things.example.com": "1"}}, "status": {"used": {"pods": "0"}}});
    let policy = json!({"spec": {"policyName": "p", "validationActions": ["Deny"]}});
    let sample = |collection, archive_path: &'static str, mut object: Value| {
        let mut segments = archive_path.rsplit('/');
        object["metadata"]["name"] = segments.next().unwrap().into();
        if let Some(namespace) = segments.next().filter(|namespace| *namespace != "_") {
            object["metadata"]["namespace"] = namespace.into();
        }
        Sample { collection, archive_path, object }
    };
    vec![
        sample(CRDS, "apiextensions.k8s.io/customresourcedefinitions/_/things.rbac.authorization.k8s.io", crd),
        sample(THINGS, "rbac.authorization.k8s.io/things/_/x", thing(json!({"phase": "Ready"}))),
        sample("/api/v1/namespaces/default/services", "core/services/default/x", service),
        sample("/api/v1/namespaces/default/resourcequotas", "core/resourcequotas/default/x", quota),
        sample("/api/v1/namespaces", "core/namespaces/_/x", json!({"status": {"phase": "Active"}})),
        sample(PODS, "core/pods/default/x", pod("x")),
        sample(
            "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings",
            "admissionregistration.k8s.io/validatingadmissionpolicybindings/_/x",
            policy,
        ),
    ]
}

fn thing(status: Value) -> Value {
    json!({"apiVersion": format!("{GROUP}/v1"), "kind": "Thing", "metadata": {"name": "x"}, "status": status})
}

/// Strings that would be other segments of a key if they were inserted unchanged.
fn key_text() -> impl Strategy<Value = String> {
    let segments = ["clusterrolebindings", "things", "root", "b", "_", "..", "", "x", "core", "default", "%2F", "\0"];
    prop::collection::vec(select(segments.to_vec()), 1..4).prop_map(|segments| segments.join("/"))
}

fn strings<'a>(value: &'a mut Value, found: &mut Vec<&'a mut String>) {
    match value {
        Value::String(text) => found.push(text),
        Value::Array(items) => items.iter_mut().for_each(|item| strings(item, found)),
        Value::Object(fields) => fields.values_mut().for_each(|field| strings(field, found)),
        _ => {}
    }
}

/// The sample, with `text` in place of one of its strings.
#[derive(Clone, Debug)]
struct Edit {
    text: String,
    position: Index,
}

impl Edit {
    fn apply(&self, value: &mut Value) {
        let mut found = Vec::new();
        strings(value, &mut found);
        if !found.is_empty() {
            let index = self.position.index(found.len());
            found[index].clone_from(&self.text);
        }
    }
}

/// The part of each sample that is edited. The others stay valid, so that most writes are accepted.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Part {
    Field(&'static str),
    AcceptedPlural,
    ArchivePath,
}

fn edited(sample: &Sample, part: Part, edit: &Edit) -> (String, Value) {
    let (mut path, mut object) = (sample.archive_path.to_owned(), sample.object.clone());
    match part {
        Part::Field(field) => object.get_mut(field).into_iter().for_each(|value| edit.apply(value)),
        Part::AcceptedPlural => {
            object.pointer_mut("/status/acceptedNames/plural").into_iter().for_each(|v| edit.apply(v))
        }
        Part::ArchivePath => {
            let mut segments: Vec<&str> = sample.archive_path.split('/').collect();
            segments[edit.position.index(4)] = &edit.text;
            path = segments.join("/");
        }
    }
    (path, object)
}

/// Writes the samples to the cluster `a` through the API, and returns that name.
async fn write_through_api(harness: &Harness, objects: &[(&Sample, String, Value)]) -> Option<String> {
    for (sample, _, object) in objects {
        let mut without_status = object.clone();
        without_status.as_object_mut().unwrap().remove("status");
        harness.call("a", &format!("create {}", sample.collection), without_status).await;
        let name = sample.object["metadata"]["name"].as_str().unwrap();
        let status = json!({"status": object["status"]});
        harness.patch("a", &format!("{}/{name}/status", sample.collection), "merge", status).await;
    }
    Some("a".to_owned())
}

/// Imports the samples that are accepted into a new cluster, and returns its name.
async fn write_through_import(harness: &Harness, objects: &[(&Sample, String, Value)]) -> Option<String> {
    let mut cluster = harness.registry.new_cluster("root", "copy", json!({}), UID).await.unwrap();
    for (_, path, object) in objects {
        let mut object = object.clone();
        object["metadata"]["uid"] = UID.into();
        object["metadata"]["creationTimestamp"] = "2026-01-01T00:00:00Z".into();
        // A refused object ends a real import. Continuing tests the remaining ones.
        let _ = cluster.import(path, object.to_string().as_bytes()).await;
    }
    let name = cluster.logical_cluster().to_owned();
    cluster.stage().await.ok()?.publish().await.unwrap();
    harness.call(&name, &format!("create {THINGS}"), json!({"metadata": {"name": "later"}})).await;
    Some(name)
}

/// The cluster that a key belongs to, according to the layout in `docs/internals/store.md`.
fn owner(key: &str) -> Option<&str> {
    match key.split('/').collect::<Vec<_>>()[..] {
        ["r", _, _, cluster, _, _] | ["lc" | "hibernation" | "staging", cluster] => Some(cluster),
        ["ip" | "port" | "names" | "quota" | "admission", cluster, _] | ["tenancy", "lc", cluster, ..] => Some(cluster),
        _ => None,
    }
}

fn changed_keys<'a>(before: &'a BTreeMap<String, Bytes>, after: &'a BTreeMap<String, Bytes>) -> Vec<&'a str> {
    let keys = before.keys().chain(after.keys());
    keys.filter(|key| before.get(*key) != after.get(*key)).map(String::as_str).collect()
}

fn run<S: Strategy>(cases: u32, strategy: &S, test: impl AsyncFn(S::Value)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut runner =
        TestRunner::new(Config { cases, max_shrink_iters: 32, failure_persistence: None, ..Config::default() });
    let result = runner.run(strategy, |value| {
        runtime.block_on(test(value));
        Ok(())
    });
    result.unwrap();
}

#[test]
fn every_key_written_for_a_cluster_is_below_its_prefix() {
    let samples = samples();
    let parts =
        [Part::Field("metadata"), Part::Field("spec"), Part::Field("status"), Part::AcceptedPlural, Part::ArchivePath];
    let edit = (key_text(), any::<Index>()).prop_map(|(text, position)| Edit { text, position });
    let edits = prop::collection::vec(prop::option::weighted(0.6, (select(parts.to_vec()), edit)), samples.len());
    let written_keys = Cell::new(0);
    run(128, &(edits, any::<bool>()), async |(edits, is_import)| {
        let objects: Vec<(&Sample, String, Value)> = samples
            .iter()
            .zip(&edits)
            .map(|(sample, edit)| {
                let unchanged = || (sample.archive_path.to_owned(), sample.object.clone());
                let (path, object) = edit.as_ref().map_or_else(unchanged, |(part, edit)| edited(sample, *part, edit));
                (sample, path, object)
            })
            .collect();
        let harness = Harness::new().await;
        let before = harness.store_content().await;
        let cluster = if is_import {
            write_through_import(&harness, &objects).await
        } else {
            write_through_api(&harness, &objects).await
        };
        let after = harness.store_content().await;
        for key in changed_keys(&before, &after) {
            // An import also creates the Cluster object in `root`.
            let is_cluster_object = is_import && owner(key) == Some("root") && key.ends_with("/copy");
            assert!(
                is_cluster_object || cluster.is_some() && owner(key) == cluster.as_deref(),
                "{key:?} in {cluster:?}"
            );
            written_keys.set(written_keys.get() + 1);
        }
    });
    assert!(written_keys.get() > 500, "only {} keys were written, so most input was refused", written_keys.get());
}

/// JSON text with extreme numbers, escapes, the parser's reserved key, and nesting around each limit.
fn content() -> impl Strategy<Value = String> {
    let literals =
        ["null", "-0.0", "1e308", "5e-324", "18446744073709551616", r#""\u0000\ud83d\ude00""#, r#""[""#, "{}"];
    let keys = ["a", "", "metadata", "\"", ".", "f:a", serde_json::RESERVED_KEY];
    let shallow = select(literals.to_vec()).prop_map(str::to_owned).prop_recursive(3, 8, 3, move |inner| {
        let member = (select(keys.to_vec()), inner.clone()).prop_map(|(key, value)| format!("{}:{value}", json!(key)));
        prop_oneof![
            prop::collection::vec(inner, 0..3).prop_map(|items| format!("[{}]", items.join(","))),
            prop::collection::vec(member, 0..3).prop_map(|members| format!("{{{}}}", members.join(","))),
        ]
    });
    let levels = prop_oneof![0..3_usize, 88..102_usize, 118..129_usize];
    (shallow, levels, select(vec![("[", "]"), (r#"{"a":"#, "}")]))
        .prop_map(|(inner, levels, (open, close))| [open.repeat(levels), inner, close.repeat(levels)].concat())
}

/// Sends a request to the cluster `a`. Returns the body of a successful response.
async fn accepted(harness: &Harness, request: &str, media_type: &str, body: String) -> Option<Bytes> {
    match harness.send_raw("a", request, &[("content-type", media_type)], body).await {
        Ok(response) => Some(response.into_body().collect().await.unwrap().to_bytes()),
        Err(error) => {
            assert!((400..500).contains(&error.code), "{request}: {error}");
            None
        }
    }
}

#[test]
fn every_accepted_write_can_be_read_and_deleted() {
    let (accepted_writes, refused_writes) = (Cell::new(0), Cell::new(0));
    run(128, &(content(), 0..4), async |(content, method)| {
        let harness = Harness::new().await;
        harness.call("a", &format!("create {CRDS}"), thing_crd(GROUP)).await.expect(201);
        let object = thing(json!("CONTENT")).to_string().replace("\"CONTENT\"", &content);
        if method != 0 {
            harness.call("a", &format!("create {THINGS}"), thing(json!([[[0]]]))).await.expect(201);
        }
        let mut watch = harness.watch("a", &format!("{THINGS}?resourceVersion={}", harness.store_revision())).await;
        let (create, patch) = (format!("create {THINGS}"), format!("patch {THINGS}/x?fieldManager=m&force=true"));
        let (request, media_type, body) = match method {
            0 => (&create, "application/json", object),
            1 => (&patch.replace("&force=true", ""), "application/merge-patch+json", object),
            2 => (&patch, "application/apply-patch+yaml", object),
            _ => {
                let operations = format!(r#"[{{"op":"add","path":"/status/0/0/0","value":{content}}}]"#);
                (&patch.replace("&force=true", ""), "application/json-patch+json", operations)
            }
        };
        let Some(response) = accepted(&harness, request, media_type, body).await else {
            return refused_writes.set(refused_writes.get() + 1);
        };
        accepted_writes.set(accepted_writes.get() + 1);
        let written: Value = serde_json::from_slice(&response).unwrap();
        assert_eq!(harness.call("a", &format!("get {THINGS}/x"), Value::Null).await.expect(200), written);
        assert_eq!(
            harness.call("a", &format!("list {THINGS}"), Value::Null).await.expect(200)["items"],
            json!([written])
        );
        let all_clusters = "list /apis/socialweb.computer/v1alpha1/customobjects";
        assert_eq!(names(&harness.call("*", all_clusters, Value::Null).await.expect(200)).len(), 1);
        assert_eq!(watch.next().await.unwrap()["object"], written);
        harness.call("a", &format!("delete {THINGS}/x"), Value::Null).await.expect(200);
        harness.call("a", &format!("get {THINGS}/x"), Value::Null).await.expect_error(404, "NotFound");
    });
    assert!(accepted_writes.get() > 20 && refused_writes.get() > 20, "{accepted_writes:?}, {refused_writes:?}");
}
