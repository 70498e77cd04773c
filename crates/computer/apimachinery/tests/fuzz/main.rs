//! Fuzzes the request parsers for panics and excessive run time.
//!
//! For a longer run, use `FUZZ_SECONDS=600 cargo test --release -p apimachinery --test fuzz`.
#![allow(clippy::unwrap_used)]

use apimachinery::managed::Element;
use apimachinery::parse::{self, MAX_DEPTH};
use apimachinery::selector::{FieldSelector, LabelSelector};
use apimachinery::table::JsonPath;
use apimachinery::{builtin, patch, protobuf};
use serde_json::{Value, json};
use std::sync::OnceLock;
use test_support::{fuzz, fuzz_bytes};

/// Asserts that the value round-trips through JSON, as storage requires.
fn assert_round_trips(value: &Value) {
    assert!(parse::depth_within(value, MAX_DEPTH));
    assert_eq!(parse::value(value.to_string().as_bytes()), Ok((value.clone(), Vec::new())));
}

/// A Pod that exercises every merge strategy.
fn pod() -> &'static Value {
    static POD: OnceLock<Value> = OnceLock::new();
    POD.get_or_init(|| {
        json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "a", "labels": {"app": "web"}, "finalizers": ["x", "y"], "a/b~c": 1},
            "spec": {"containers": [
                {"name": "a", "image": "i", "env": [{"name": "K"}], "ports": [{"containerPort": 80}]},
                {"name": "b", "args": ["1", "2"]},
            ]},
        })
    })
}

#[test]
fn fuzz_json() {
    fuzz(include_str!("corpus/json.txt"), |input| {
        if let Ok((value, _)) = parse::strict(input) {
            assert_round_trips(&value);
        }
    });
}

#[test]
fn fuzz_yaml() {
    fuzz(include_str!("corpus/yaml.txt"), |input| {
        if let Ok(json) = parse::yaml::to_json(input)
            && let Ok((value, _)) = parse::value(json.as_bytes())
        {
            assert_round_trips(&value);
        }
    });
}

#[test]
fn fuzz_patches() {
    fuzz(include_str!("corpus/patches.txt"), |input| {
        if let Ok(patched) = patch::json_patch(pod(), input) {
            assert_round_trips(&patched);
        }
        let Ok((patch, _)) = parse::value(input) else { return };
        if let Ok(patched) = patch::merge_patch(pod(), &patch) {
            assert_round_trips(&patched);
        }
        let definition = builtin::all().iter().find(|definition| definition.gvk.kind == "Pod").unwrap();
        if let Ok(patched) = patch::strategic_merge(pod(), &patch, &definition.schema) {
            assert_round_trips(&patched);
        }
    });
}

#[test]
fn fuzz_selectors() {
    fuzz(include_str!("corpus/selectors.txt"), |input| {
        let text = String::from_utf8_lossy(input);
        if let Ok(selector) = LabelSelector::parse(&text) {
            let _ = selector.matches(&pod()["metadata"]["labels"]);
        }
        if let Ok(selector) = FieldSelector::parse(&text) {
            let _ = selector.matches(|_| Some("web".into()));
        }
    });
}

#[test]
fn fuzz_paths() {
    fuzz(include_str!("corpus/paths.txt"), |input| {
        let text = String::from_utf8_lossy(input);
        if let Ok(path) = JsonPath::parse(&text) {
            let _ = path.all(pod());
        }
        if let Some(element) = Element::parse(&text) {
            assert_eq!(Element::parse(&element.encode()), Some(element));
        }
    });
}

#[test]
fn fuzz_protobuf() {
    let corpus = [
        &include_bytes!("corpus/deployment.protobuf")[..],
        include_bytes!("corpus/secret.protobuf"),
        include_bytes!("corpus/customresourcedefinition.protobuf"),
        include_bytes!("corpus/lease.protobuf"),
    ];
    for body in corpus {
        protobuf::decode(body).unwrap();
    }
    fuzz_bytes(corpus.map(<[u8]>::to_vec).to_vec(), |input| {
        if let Ok(object) = protobuf::decode(input) {
            // The server parses the decoded object as JSON next.
            let _ = parse::value(object.to_string().as_bytes());
            // Re-encoding must round-trip.
            if let Ok(encoded) = protobuf::encode(&object) {
                assert_eq!(protobuf::decode(&encoded), Ok(object));
            }
        }
    });
}
