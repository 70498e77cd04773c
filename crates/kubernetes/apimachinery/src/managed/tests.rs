//! Examples and property tests for server-side apply.

use super::element::path_text;
use super::*;
use crate::schema::{ListType, Schema};
use crate::status::ApiError;
use proptest::prelude::*;
use serde_json::{Map, Value, json};
use std::sync::Arc;

fn scalar(type_: &str) -> Schema {
    Schema { type_: type_.to_owned(), ..Schema::default() }
}

fn object(properties: impl IntoIterator<Item = (&'static str, Schema)>) -> Schema {
    let properties = properties.into_iter().map(|(name, schema)| (name.to_owned(), Arc::new(schema))).collect();
    Schema { properties, ..scalar("object") }
}

fn map_of(values: Schema) -> Schema {
    Schema { additional_properties: Some(Arc::new(values)), ..scalar("object") }
}

fn list(list_type: ListType, keys: &[&str], items: Schema) -> Schema {
    Schema {
        items: Some(Arc::new(items)),
        list_type: Some(list_type),
        list_map_keys: keys.iter().map(|key| (*key).to_owned()).collect(),
        ..scalar("array")
    }
}

fn schema() -> Schema {
    let port = object([
        ("port", scalar("integer")),
        ("protocol", Schema { default: Some("TCP".into()), ..scalar("string") }),
        ("name", scalar("string")),
    ]);
    let container = object([
        ("name", scalar("string")),
        ("image", scalar("string")),
        ("args", list(ListType::Atomic, &[], scalar("string"))),
        ("ports", list(ListType::Map, &["port", "protocol"], port)),
    ]);
    let spec = object([
        ("replicas", scalar("integer")),
        ("containers", list(ListType::Map, &["name"], container)),
        ("names", list(ListType::Set, &[], scalar("string"))),
        ("selector", Schema { map_atomic: true, ..map_of(scalar("string")) }),
        ("strategy", object([("type", scalar("string")), ("size", scalar("integer"))])),
    ]);
    let metadata = object([
        ("name", scalar("string")),
        ("uid", scalar("string")),
        ("labels", map_of(scalar("string"))),
        ("resourceVersion", scalar("string")),
    ]);
    object([
        ("apiVersion", scalar("string")),
        ("kind", scalar("string")),
        ("metadata", metadata),
        ("spec", spec),
        ("status", object([("ready", scalar("integer"))])),
    ])
}

fn manager(name: &str, operation: Operation) -> Manager {
    Manager { name: name.to_owned(), operation, api_version: "apps/v1".to_owned(), subresource: String::new() }
}

/// An object and its field managers.
struct Fixture {
    schema: Schema,
    object: Value,
    managed: ManagedFields,
}

const NOW: &str = "2026-01-01T00:00:00Z";

impl Fixture {
    fn new() -> Self {
        Self { schema: schema(), object: json!({}), managed: ManagedFields::default() }
    }

    fn apply(&mut self, name: &str, configuration: &Value, force: bool) -> Result<bool, ApplyError> {
        let manager = manager(name, Operation::Apply);
        let ignored: FieldSet = [[Element::field("status")]].into_iter().collect();
        let write = Write { schema: &self.schema, manager: &manager, ignored: &ignored, now: NOW };
        let applied = write.apply(&self.object, configuration, self.managed.clone(), force)?;
        (self.object, self.managed) = (applied.object, applied.managed);
        Ok(applied.changed)
    }

    fn update(&mut self, name: &str, new: Value) {
        let manager = manager(name, Operation::Update);
        let ignored = FieldSet::default();
        let write = Write { schema: &self.schema, manager: &manager, ignored: &ignored, now: NOW };
        self.managed = write.update(&self.object, &new, std::mem::take(&mut self.managed));
        self.object = new;
    }

    fn fields(&self, name: &str, operation: Operation) -> Value {
        let entry = self.managed.entries().iter().find(|entry| entry.manager == manager(name, operation));
        entry.map_or(Value::Null, |entry| entry.fields.to_fields_v1())
    }
}

fn expect_conflicts(error: ApplyError) -> ApiError {
    match error {
        ApplyError::Conflicts(conflicts) => conflicts.into(),
        ApplyError::Configuration(reason) => panic!("{reason}"),
    }
}

#[test]
fn fields_v1_round_trips() {
    let fields = json!({
        "f:metadata": {"f:labels": {".": {}, "f:a.b/c": {}}},
        "f:spec": {
            "f:containers": {"k:{\"name\":\"x\"}": {".": {}, "f:ports": {
                "k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}}
            }}},
            "f:names": {"v:\"a\"": {}, "v:\"b\"": {}},
            "f:rules": {"i:3": {}},
        },
    });
    let set = FieldSet::from_fields_v1(&fields).unwrap();
    assert_eq!(set.to_fields_v1(), fields);
    let paths: Vec<String> = set.paths().iter().map(|path| path_text(path)).collect();
    assert_eq!(
        paths,
        [
            ".metadata.labels",
            ".metadata.labels.a.b/c",
            ".spec.containers[name=\"x\"]",
            ".spec.containers[name=\"x\"].ports[port=80,protocol=\"TCP\"]",
            ".spec.containers[name=\"x\"].ports[port=80,protocol=\"TCP\"].port",
            ".spec.names[=\"a\"]",
            ".spec.names[=\"b\"]",
            ".spec.rules[3]",
        ]
    );
    for malformed in [json!({"x:y": {}}), json!({"f": {}}), json!({"k:[]": {}}), json!({"f:a": 1}), json!([])] {
        assert_eq!(FieldSet::from_fields_v1(&malformed), None, "{malformed}");
    }
}

#[test]
fn update_takes_ownership_of_changed_fields() {
    let mut fixture = Fixture::new();
    let first = json!({"metadata": {"name": "x", "labels": {"app": "web"}}, "spec": {"replicas": 1,
        "containers": [{"name": "a", "image": "one"}]}});
    fixture.update("kubectl-create", first.clone());
    assert_eq!(
        fixture.fields("kubectl-create", Operation::Update),
        json!({
            "f:metadata": {"f:labels": {".": {}, "f:app": {}}},
            "f:spec": {".": {}, "f:replicas": {}, "f:containers": {".": {}, "k:{\"name\":\"a\"}":
                {".": {}, "f:name": {}, "f:image": {}}}},
        })
    );
    let mut second = first;
    second["spec"]["replicas"] = 2.into();
    second["metadata"].as_object_mut().unwrap().remove("labels");
    fixture.update("scaler", second);
    assert_eq!(fixture.fields("scaler", Operation::Update), json!({"f:spec": {"f:replicas": {}}}));
    let remaining = fixture.fields("kubectl-create", Operation::Update);
    assert_eq!(remaining["f:metadata"], Value::Null);
    assert_eq!(remaining["f:spec"].get("f:replicas"), None);
}

#[test]
fn appliers_share_an_object_and_conflicts_name_the_field() {
    let mut fixture = Fixture::new();
    fixture.apply("one", &json!({"metadata": {"name": "x"}, "spec": {"replicas": 1}}), false).unwrap();
    fixture.apply("two", &json!({"spec": {"strategy": {"type": "Fast"}}}), false).unwrap();
    // The same value is shared, not a conflict.
    fixture.apply("three", &json!({"spec": {"replicas": 1}}), false).unwrap();
    let rejected = expect_conflicts(fixture.apply("two", &json!({"spec": {"replicas": 5}}), false).unwrap_err());
    assert_eq!(rejected.code, 409);
    assert_eq!(
        rejected.message,
        "Apply failed with 2 conflicts: conflicts with \"one\":\n- .spec.replicas\nconflicts with \"three\":\n- \
         .spec.replicas"
    );
    let cause = &rejected.details.unwrap()["causes"][0];
    assert_eq!(cause["reason"], "FieldManagerConflict");
    assert_eq!(cause["field"], ".spec.replicas");
    fixture.apply("two", &json!({"spec": {"replicas": 5}}), true).unwrap();
    // The field that `two` omitted is removed, and the other managers lose the forced field.
    assert_eq!(fixture.object["spec"], json!({"replicas": 5}));
    assert_eq!(fixture.fields("one", Operation::Apply), Value::Null);
}

#[test]
fn conflict_with_updater_includes_api_version() {
    let mut fixture = Fixture::new();
    fixture.update("kubectl", json!({"spec": {"replicas": 1}}));
    let rejected = expect_conflicts(fixture.apply("me", &json!({"spec": {"replicas": 2}}), false).unwrap_err());
    assert_eq!(
        rejected.message,
        "Apply failed with 1 conflict: conflict with \"kubectl\" using apps/v1: .spec.replicas"
    );
}

#[test]
fn omitted_fields_are_removed_unless_co_owned() {
    let mut fixture = Fixture::new();
    let container = |name: &str| json!({"name": name, "image": "i"});
    let both_items = json!({"spec": {"containers": [container("a"), container("b")], "names": ["x", "y"]}});
    fixture.apply("one", &both_items, false).unwrap();
    let shared_item = json!({"spec": {"containers": [container("b")], "names": ["y"]}});
    fixture.apply("two", &shared_item, false).unwrap();
    fixture.apply("one", &json!({"spec": {"replicas": 3}}), false).unwrap();
    assert_eq!(fixture.object["spec"], json!({"replicas": 3, "containers": [container("b")], "names": ["y"]}));
    fixture.apply("two", &json!({}), false).unwrap();
    assert_eq!(fixture.object, json!({"spec": {"replicas": 3}}));
}

#[test]
fn updater_fields_inside_an_applied_item_are_preserved() {
    let mut fixture = Fixture::new();
    fixture.apply("one", &json!({"spec": {"containers": [{"name": "a", "image": "i"}]}}), false).unwrap();
    let mut defaulted = fixture.object.clone();
    defaulted["spec"]["containers"][0]["args"] = json!(["x"]);
    fixture.update("kubectl-edit", defaulted);
    fixture.apply("one", &json!({"spec": {"containers": [{"name": "a"}]}}), false).unwrap();
    assert_eq!(fixture.object["spec"]["containers"], json!([{"name": "a", "args": ["x"]}]));
    // The applier owns the item, so removing it also removes the updater's nested fields.
    fixture.apply("one", &json!({"spec": {"containers": [{"name": "b"}]}}), false).unwrap();
    let names: Vec<_> =
        fixture.object["spec"]["containers"].as_array().unwrap().iter().map(|c| c["name"].clone()).collect();
    assert!(names.contains(&json!("b")), "{names:?}");
}

#[test]
fn merge_preserves_list_order() {
    let cases = [
        (json!(["a", "b", "c"]), json!(["c", "a"]), json!(["b", "c", "a"])),
        (json!(["a", "b"]), json!(["b", "a"]), json!(["b", "a"])),
        (json!(["a", "x", "b"]), json!(["n", "b"]), json!(["a", "x", "n", "b"])),
        (json!(["x", "a", "y"]), json!(["a", "n"]), json!(["x", "a", "y", "n"])),
        (json!([]), json!(["a"]), json!(["a"])),
        (json!(["a"]), json!([]), json!(["a"])),
    ];
    for (object, configuration, expected) in cases {
        let merged =
            merge(&schema(), &json!({"spec": {"names": object}}), &json!({"spec": {"names": configuration}})).unwrap();
        assert_eq!(merged["spec"]["names"], expected, "{object} with {configuration}");
    }
}

#[test]
fn list_keys_are_defaulted_and_must_be_unique() {
    let mut fixture = Fixture::new();
    let ports = |ports: Value| json!({"spec": {"containers": [{"name": "a", "ports": ports}]}});
    fixture.apply("one", &ports(json!([{"port": 80}, {"port": 80, "protocol": "UDP"}])), false).unwrap();
    assert_eq!(
        fixture.fields("one", Operation::Apply)["f:spec"]["f:containers"]["k:{\"name\":\"a\"}"]["f:ports"],
        json!({
            "k:{\"port\":80,\"protocol\":\"TCP\"}": {".": {}, "f:port": {}},
            "k:{\"port\":80,\"protocol\":\"UDP\"}": {".": {}, "f:port": {}, "f:protocol": {}},
        })
    );
    let rejected = |configuration: Value| match Fixture::new().apply("one", &configuration, false) {
        Err(ApplyError::Configuration(reason)) => reason,
        other => panic!("{other:?}"),
    };
    assert_eq!(
        rejected(ports(json!([{"port": 80}, {"port": 80, "protocol": "TCP"}]))),
        ".spec.containers[name=\"a\"].ports: duplicate entries for key [port=80,protocol=\"TCP\"]"
    );
    assert!(rejected(json!({"spec": {"containers": [{"image": "i"}]}})).contains("omits all key fields [\"name\"]"));
    assert_eq!(rejected(json!({"spec": {"nonsense": 1}})), ".spec.nonsense: field not declared in schema");
}

#[test]
fn atomic_map_is_owned_as_one_field() {
    let mut fixture = Fixture::new();
    fixture.apply("one", &json!({"spec": {"selector": {"a": "1", "b": "2"}}}), false).unwrap();
    assert_eq!(fixture.fields("one", Operation::Apply), json!({"f:spec": {"f:selector": {}}}));
    let error = expect_conflicts(fixture.apply("two", &json!({"spec": {"selector": {"a": "1"}}}), false).unwrap_err());
    assert!(error.message.ends_with("conflict with \"one\": .spec.selector"), "{error}");
    fixture.apply("one", &json!({"spec": {"selector": {"a": "1"}}}), false).unwrap();
    assert_eq!(fixture.object["spec"]["selector"], json!({"a": "1"}));
}

#[test]
fn unmanaged_fields_are_assigned_to_before_first_apply() {
    let mut fixture = Fixture::new();
    fixture.object = json!({"metadata": {"uid": "1", "labels": {"a": "1"}}, "spec": {"replicas": 1}});
    let error = expect_conflicts(fixture.apply("me", &json!({"spec": {"replicas": 2}}), false).unwrap_err());
    assert!(error.message.contains("\"before-first-apply\" using apps/v1"), "{}", error.message);
}

#[test]
fn oldest_update_entries_are_merged() {
    let mut fixture = Fixture::new();
    for number in 0..30 {
        let mut object = fixture.object.clone();
        object["metadata"]["labels"][format!("l{number}")] = "x".into();
        fixture.update(&format!("updater-{number:02}"), object);
    }
    assert!(fixture.managed.entries().len() <= 10, "{}", fixture.managed.entries().len());
    let all = fixture.managed.entries().iter().fold(FieldSet::default(), |all, entry| all.union(entry.fields.clone()));
    let labels = [Element::field("metadata"), Element::field("labels")];
    assert_eq!(all.paths().iter().filter(|path| path.starts_with(&labels)).count(), 31);
    assert!(fixture.managed.entries().iter().any(|entry| entry.manager.name == "ancient-changes"));
}

#[test]
fn entries_round_trip_and_reset_is_detected() {
    let mut fixture = Fixture::new();
    fixture.update("b", json!({"spec": {"replicas": 1}}));
    fixture.apply("a", &json!({"metadata": {"labels": {"x": "y"}}}), false).unwrap();
    let encoded = fixture.managed.encode().unwrap();
    assert_eq!(encoded[0]["operation"], "Apply");
    assert_eq!(encoded[1]["fieldsV1"], json!({"f:spec": {".": {}, "f:replicas": {}}}));
    let decoded = ManagedFields::decode(Some(&encoded)).unwrap();
    assert_eq!(decoded.encode().unwrap(), encoded);
    assert!(ManagedFields::asks_for_reset(&json!([{}])));
    assert!(!ManagedFields::asks_for_reset(&json!([])) && !ManagedFields::asks_for_reset(&encoded));
    assert_eq!(ManagedFields::decode(Some(&json!([{"operation": "Steal"}]))), None);
}

/// Generates configurations whose values depend only on their path, so they never conflict.
fn arbitrary_configuration() -> impl Strategy<Value = Value> {
    let names = proptest::sample::subsequence(vec!["a", "b", "c", "d"], 0..=4);
    let labels = proptest::sample::subsequence(vec!["l", "m", "n"], 0..=3);
    let container = (proptest::sample::subsequence(vec!["a", "b", "c"], 0..=3), any::<bool>(), any::<bool>());
    (names, labels, container, any::<bool>(), any::<bool>()).prop_map(
        |(names, labels, (containers, has_image, has_ports), has_replicas, has_strategy)| {
            let containers: Vec<Value> = containers
                .into_iter()
                .map(|name| {
                    let mut container = json!({"name": name});
                    if has_image {
                        container["image"] = format!("image-of-{name}").into();
                    }
                    if has_ports {
                        container["ports"] = json!([{"port": 80, "name": "web"}]);
                    }
                    container
                })
                .collect();
            let mut spec = Map::new();
            let mut insert_if = |name: &str, value: Value, condition: bool| {
                if condition {
                    spec.insert(name.to_owned(), value);
                }
            };
            insert_if("names", json!(names), !names.is_empty());
            insert_if("containers", json!(containers), !containers.is_empty());
            insert_if("replicas", json!(3), has_replicas);
            insert_if("strategy", json!({"type": "Fast"}), has_strategy);
            let mut object = Map::new();
            if !labels.is_empty() {
                let labels: Map<String, Value> = labels.iter().map(|l| ((*l).to_owned(), json!("v"))).collect();
                object.insert("metadata".to_owned(), json!({ "labels": labels }));
            }
            if !spec.is_empty() {
                object.insert("spec".to_owned(), Value::Object(spec));
            }
            Value::Object(object)
        },
    )
}

/// Sorts all lists and removes empty objects.
fn normalized(value: &Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| (name.clone(), normalized(value)))
            .filter(|(_, value)| *value != json!({}))
            .collect::<Map<_, _>>()
            .into(),
        Value::Array(items) => {
            let mut items: Vec<Value> = items.iter().map(normalized).collect();
            items.sort_by_key(ToString::to_string);
            items.into()
        }
        scalar => scalar.clone(),
    }
}

proptest! {
    #[test]
    fn apply_is_idempotent(first in arbitrary_configuration(), second in arbitrary_configuration()) {
        let mut fixture = Fixture::new();
        fixture.apply("one", &first, false).unwrap();
        fixture.apply("two", &second, false).unwrap();
        let (object, managed) = (fixture.object.clone(), fixture.managed.clone());
        for (name, configuration) in [("one", &first), ("two", &second)] {
            let empty = FieldSet::is_empty(&fields_of(&fixture.schema, configuration).unwrap());
            prop_assert!(!fixture.apply(name, configuration, false).unwrap() || empty);
            prop_assert_eq!(&fixture.object, &object);
            prop_assert_eq!(fixture.managed.encode(), managed.encode());
        }
    }

    #[test]
    fn the_order_of_appliers_does_not_matter(first in arbitrary_configuration(), second in arbitrary_configuration()) {
        let (mut forward, mut reversed) = (Fixture::new(), Fixture::new());
        forward.apply("one", &first, false).unwrap();
        forward.apply("two", &second, false).unwrap();
        reversed.apply("two", &second, false).unwrap();
        reversed.apply("one", &first, false).unwrap();
        prop_assert_eq!(normalized(&forward.object), normalized(&reversed.object));
        prop_assert_eq!(forward.fields("one", Operation::Apply), reversed.fields("one", Operation::Apply));
    }

    #[test]
    fn fields_omitted_by_their_sole_owner_are_removed(first in arbitrary_configuration(), second in arbitrary_configuration(), next in arbitrary_configuration()) {
        let mut fixture = Fixture::new();
        fixture.apply("one", &first, false).unwrap();
        fixture.apply("two", &second, false).unwrap();
        fixture.apply("one", &next, false).unwrap();
        let mut expected = Fixture::new();
        expected.apply("two", &second, false).unwrap();
        expected.apply("one", &next, false).unwrap();
        prop_assert_eq!(normalized(&fixture.object), normalized(&expected.object));
    }

    #[test]
    fn set_algebra_holds(first in arbitrary_configuration(), second in arbitrary_configuration()) {
        let schema = schema();
        let (first, second) = (fields_of(&schema, &first).unwrap(), fields_of(&schema, &second).unwrap());
        let union = first.clone().union(second.clone());
        prop_assert_eq!(&union, &second.clone().union(first.clone()));
        prop_assert_eq!(union.clone().difference(&second).union(first.intersection(&second)), first.clone());
        prop_assert!(first.clone().difference(&union).is_empty());
        prop_assert_eq!(FieldSet::from_fields_v1(&first.to_fields_v1()), Some(first));
    }
}
