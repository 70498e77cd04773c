//! Parses the bodies and parameters of Kubernetes API requests.

use apimachinery::managed::{Element, FieldSet, ManagedFields, Manager, Operation, Write};
use apimachinery::parse::{self, MAX_DEPTH};
use apimachinery::schema::Schema;
use apimachinery::selector::{FieldSelector, LabelSelector};
use apimachinery::table::JsonPath;
use apimachinery::{builtin, patch, protobuf};
use serde_json::{Value, json};
use std::sync::LazyLock;

/// A Pod that exercises every merge strategy.
static POD: LazyLock<Value> = LazyLock::new(|| {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "a", "labels": {"app": "web"}, "finalizers": ["x", "y"], "a/b~c": 1},
        "spec": {"containers": [
            {"name": "a", "image": "i", "env": [{"name": "K"}], "ports": [{"containerPort": 80}]},
            {"name": "b", "args": ["1", "2"]},
        ]},
    })
});

static POD_SCHEMA: LazyLock<&Schema> = LazyLock::new(|| {
    &builtin::all().iter().find(|definition| definition.gvk.kind == "Pod").expect("Pod is built in").schema
});

/// Asserts that the value round-trips through JSON, as storage requires.
fn assert_round_trips(value: &Value) {
    assert!(parse::depth_within(value, MAX_DEPTH));
    assert_eq!(parse::value(value.to_string().as_bytes()), Ok((value.clone(), Vec::new())));
}

pub(crate) fn json(input: &[u8]) {
    if let Ok((value, _)) = parse::strict(input) {
        assert_round_trips(&value);
    }
}

pub(crate) fn yaml(input: &[u8]) {
    if let Ok(json) = parse::yaml::to_json(input)
        && let Ok((value, _)) = parse::value(json.as_bytes())
    {
        assert_round_trips(&value);
    }
}

pub(crate) fn patches(input: &[u8]) {
    if let Ok(patched) = patch::json_patch(&POD, input) {
        assert_round_trips(&patched);
    }
    let Ok((patch, _)) = parse::value(input) else { return };
    if let Ok(patched) = patch::merge_patch(&POD, &patch) {
        assert_round_trips(&patched);
    }
    if let Ok(patched) = patch::strategic_merge(&POD, &patch, &POD_SCHEMA) {
        assert_round_trips(&patched);
    }
}

/// Writes one object several times. The input is a list of writes, each with a `manager` and either a configuration to
/// `apply` or the object of an `update`. It may also set `force`, `managedFields`, or the `schema` of a custom kind.
pub(crate) fn apply(input: &[u8]) {
    let Ok((Value::Array(requests), _)) = parse::value(input) else { return };
    let custom_schema = requests.first().and_then(|request| request.get("schema")).map(Schema::from_props);
    let schema = custom_schema.as_ref().unwrap_or_else(|| &POD_SCHEMA);
    let ignored: FieldSet = [vec![Element::field("status")]].into_iter().collect();
    let (mut live, mut managed) = (json!({}), ManagedFields::default());
    for request in &requests {
        let (operation, mut object) = match (&request["apply"], &request["update"]) {
            (object @ Value::Object(_), _) => (Operation::Apply, object.clone()),
            (_, object @ Value::Object(_)) => (Operation::Update, object.clone()),
            _ => continue,
        };
        let name = request["manager"].as_str().unwrap_or_default().to_owned();
        let manager = Manager { name, operation, api_version: "v1".into(), subresource: String::new() };
        let write = Write { schema, manager: &manager, ignored: &ignored, now: "2026-01-01T00:00:00Z" };
        if operation == Operation::Update {
            if let Some(replacement) = request.get("managedFields") {
                managed = ManagedFields::decode(Some(replacement)).unwrap_or(managed);
            }
            managed = write.update(&live, &object, managed);
            live = object;
        } else {
            schema.normalise_apply_config(&mut object);
            let Ok(applied) = write.apply(&live, &object, managed.clone(), request["force"] == true) else { continue };
            (live, managed) = (applied.object, applied.managed);
        }
        managed = ManagedFields::decode(managed.encode().as_ref()).expect("stored managed fields can be read");
    }
    assert_round_trips(&live);
}

pub(crate) fn selectors(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let from_object = parse::value(input).ok().and_then(|(object, _)| LabelSelector::from_object(&object).ok());
    for selector in LabelSelector::parse(&text).into_iter().chain(from_object) {
        let _ = selector.matches(&POD["metadata"]["labels"]);
    }
    if let Ok(selector) = FieldSelector::parse(&text) {
        let _ = selector.matches(|_| Some("web".into()));
    }
}

pub(crate) fn paths(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if let Ok(path) = JsonPath::parse(&text) {
        let _ = path.all(&POD);
    }
    if let Some(element) = Element::parse(&text) {
        assert_eq!(Element::parse(&element.encode()), Some(element));
    }
}

pub(crate) fn protobuf_seeds() -> Vec<Vec<u8>> {
    let bodies = [
        &include_bytes!("../seeds/deployment.protobuf")[..],
        include_bytes!("../seeds/secret.protobuf"),
        include_bytes!("../seeds/customresourcedefinition.protobuf"),
        include_bytes!("../seeds/lease.protobuf"),
    ];
    for body in bodies {
        protobuf::decode(body).expect("the seed is valid");
    }
    bodies.map(<[u8]>::to_vec).to_vec()
}

pub(crate) fn protobuf(input: &[u8]) {
    let Ok(object) = protobuf::decode(input) else { return };
    // The server parses the decoded object as JSON next.
    let _ = parse::value(object.to_string().as_bytes());
    if let Ok(encoded) = protobuf::encode(&object) {
        assert_eq!(protobuf::decode(&encoded), Ok(object));
    }
}
