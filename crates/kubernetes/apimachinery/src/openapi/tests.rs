//! Tests of the OpenAPI v2 and v3 documents that are generated from resource definitions.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::definition::{Audience, ConnectSubresource, Names, Rules, Scale, Scope, Subresources};
use crate::schema::{ListType, PatchStrategy};

fn string_schema() -> Arc<Schema> {
    Arc::new(Schema { type_: "string".into(), ..Schema::default() })
}

fn object_schema(component: Option<&str>, description: &str, fields: Vec<(&str, Arc<Schema>)>) -> Schema {
    Schema {
        type_: "object".into(),
        component: component.map(str::to_owned),
        description: description.into(),
        properties: fields.into_iter().map(|(name, schema)| (name.to_owned(), schema)).collect(),
        ..Schema::default()
    }
}

fn gvk(group: &str, version: &str, kind: &str) -> GroupVersionKind {
    GroupVersionKind { group: group.into(), version: version.into(), kind: kind.into() }
}

fn definition(gvk: GroupVersionKind, plural: &str, schema: Schema) -> ResourceDefinition {
    ResourceDefinition {
        names: Names {
            plural: plural.into(),
            singular: String::new(),
            kind: gvk.kind.clone(),
            short_names: vec![],
            categories: vec![],
        },
        gvk,
        scope: Scope::Namespaced,
        verbs: ["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"]
            .map(str::to_owned)
            .to_vec(),
        schema: Arc::new(schema),
        columns: vec![],
        subresources: Subresources::default(),
        // The kind is not restricted to one type of cluster.
        audience: Audience::Every,
        selectable_fields: vec![],
        rules: Rules::default(),
        // No conversion to another storage version.
        kept_as: None,
        deprecation: None,
    }
}

fn documents() -> OpenApi {
    let meta = Arc::new(object_schema(
        Some("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"),
        "Metadata.",
        vec![("name", string_schema())],
    ));
    let container =
        object_schema(Some("io.k8s.api.core.v1.Container"), "A container.", vec![("name", string_schema())]);
    let containers = Schema {
        type_: "array".into(),
        items: Some(Arc::new(container)),
        list_type: Some(ListType::Map),
        list_map_keys: vec!["name".into()],
        patch_strategy: PatchStrategy { merge: true, ..PatchStrategy::default() },
        patch_merge_key: Some("name".into()),
        ..Schema::default()
    };
    let quantity =
        Schema { type_: "string".into(), component: Some(crate::schema::QUANTITY.into()), ..Schema::default() };
    let mut spec = object_schema(
        Some("io.k8s.api.core.v1.PodSpec"),
        "What the Pod should be.",
        vec![("containers", Arc::new(containers)), ("cpu", Arc::new(quantity))],
    );
    spec.default = Some(json!({}));
    let pod = object_schema(
        Some("io.k8s.api.core.v1.Pod"),
        "A Pod.",
        vec![("metadata", meta.clone()), ("spec", Arc::new(spec))],
    );
    let mut pods = definition(gvk("", "v1", "Pod"), "pods", pod);
    pods.subresources.status = true;
    let connect = |name: &str, kind: GroupVersionKind, verbs: &[&str]| ConnectSubresource {
        name: name.into(),
        kind,
        verbs: verbs.iter().map(|verb| (*verb).to_owned()).collect(),
    };
    pods.subresources.connect = vec![
        connect("exec", gvk("", "v1", "PodExecOptions"), &["create", "get"]),
        connect("log", gvk("", "v1", "Pod"), &["get"]),
        connect("eviction", gvk("policy", "v1", "Eviction"), &["create"]),
    ];
    let replica_sets = object_schema(Some("io.k8s.api.apps.v1.ReplicaSet"), "A ReplicaSet.", vec![("metadata", meta)]);
    let mut replica_sets = definition(gvk("apps", "v1", "ReplicaSet"), "replicasets", replica_sets);
    replica_sets.subresources.scale = Some(Scale {
        spec_replicas: ".spec.replicas".into(),
        status_replicas: ".status.replicas".into(),
        selector: None,
    });
    let name_only_metadata = Arc::new(object_schema(None, "", vec![("name", string_schema())]));
    let widget = object_schema(None, "A widget.", vec![("metadata", name_only_metadata), ("spec", string_schema())]);
    let mut custom = definition(gvk("example.com", "v1", "Widget"), "widgets", widget);
    custom.scope = Scope::Cluster;
    OpenApi::new(vec![Arc::new(pods), Arc::new(replica_sets), Arc::new(custom)], BTreeMap::new())
}

fn v3_document(path: &str) -> Value {
    serde_json::from_slice(&documents().v3(path).unwrap().json).unwrap()
}

/// Asserts that every `$ref` resolves.
fn assert_references_resolve(value: &Value, root: &Value) {
    match value {
        Value::Object(fields) => {
            if let Some(Value::String(target)) = fields.get("$ref") {
                let pointer = target.strip_prefix('#').unwrap();
                assert!(root.pointer(pointer).is_some(), "unresolved reference {target}");
            }
            fields.values().for_each(|value| assert_references_resolve(value, root));
        }
        Value::Array(items) => items.iter().for_each(|item| assert_references_resolve(item, root)),
        _ => {}
    }
}

#[test]
fn index_urls_include_content_hashes() {
    let documents = documents();
    let index: Value = serde_json::from_slice(&documents.v3_index("/clusters/a")).unwrap();
    let urls: Vec<_> = index["paths"]
        .as_object()
        .unwrap()
        .iter()
        .map(|(path, entry)| (path.clone(), entry["serverRelativeURL"].as_str().unwrap().to_owned()))
        .collect();
    assert_eq!(
        urls.iter().map(|(path, _)| path.as_str()).collect::<Vec<_>>(),
        ["api/v1", "apis/apps/v1", "apis/example.com/v1"]
    );
    let hash = documents.v3("api/v1").unwrap().hash;
    assert_eq!(urls[0].1, format!("/clusters/a/openapi/v3/api/v1?hash={hash}"));
    assert_eq!(hash, self::documents().v3("api/v1").unwrap().hash);
    assert_ne!(hash, documents.v3("apis/apps/v1").unwrap().hash);
    assert!(documents.v3("apis/none/v1").is_none());
}

#[test]
fn shared_types_are_named_once() {
    let document = v3_document("api/v1");
    assert_references_resolve(&document, &document);
    let schemas = &document["components"]["schemas"];
    let pod = &schemas["io.k8s.api.core.v1.Pod"];
    assert_eq!(pod["description"], "A Pod.");
    assert_eq!(pod["x-kubernetes-group-version-kind"], json!([{"group": "", "version": "v1", "kind": "Pod"}]));
    assert_eq!(pod["properties"]["apiVersion"]["type"], "string");
    assert_eq!(pod["properties"]["spec"]["allOf"][0]["$ref"], "#/components/schemas/io.k8s.api.core.v1.PodSpec");
    assert_eq!(pod["properties"]["spec"]["default"], json!({}));
    let containers = &schemas["io.k8s.api.core.v1.PodSpec"]["properties"]["containers"];
    assert_eq!(containers["items"], json!({"$ref": "#/components/schemas/io.k8s.api.core.v1.Container"}));
    assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
    assert_eq!(containers["x-kubernetes-patch-strategy"], "merge");
    assert_eq!(containers["x-kubernetes-list-map-keys"], json!(["name"]));
    assert!(schemas["io.k8s.api.core.v1.PodSpec"].get("default").is_none());
    assert_eq!(schemas[crate::schema::QUANTITY]["oneOf"][1]["type"], "number");
    assert_eq!(
        schemas["io.k8s.api.core.v1.PodList"]["properties"]["items"]["items"]["$ref"],
        "#/components/schemas/io.k8s.api.core.v1.Pod"
    );
    assert!(schemas.get("io.k8s.api.apps.v1.ReplicaSet").is_none());
    for name in ["DeleteOptions", "Status", "WatchEvent", "ListMeta"] {
        assert!(schemas.get(format!("io.k8s.apimachinery.pkg.apis.meta.v1.{name}")).is_some(), "{name}");
    }
}

/// kubectl relies on the kind of the GET operation, the patch media types and `fieldValidation`.
#[test]
fn operations_advertise_supported_features() {
    let document = v3_document("api/v1");
    let item = &document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}"];
    assert_eq!(item["get"]["x-kubernetes-group-version-kind"], json!({"group": "", "version": "v1", "kind": "Pod"}));
    assert_eq!(item["get"]["operationId"], "readCoreV1NamespacedPod");
    let patch = &item["patch"];
    assert_eq!(patch["x-kubernetes-action"], "patch");
    assert!(patch["requestBody"]["content"].get("application/strategic-merge-patch+json").is_some());
    let names: Vec<_> = patch["parameters"].as_array().unwrap().iter().map(|p| p["name"].as_str().unwrap()).collect();
    assert_eq!(names, ["dryRun", "fieldManager", "fieldValidation", "force"]);
    let collection = &document["paths"]["/api/v1/namespaces/{namespace}/pods"];
    assert_eq!(collection["delete"]["operationId"], "deleteCoreV1CollectionNamespacedPod");
    assert_eq!(collection["get"]["x-kubernetes-action"], "list");
    assert_eq!(document["paths"]["/api/v1/pods"]["get"]["operationId"], "listCoreV1PodForAllNamespaces");
    let exec = &document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}/exec"];
    assert_eq!(exec["post"]["operationId"], "connectCoreV1PostNamespacedPodExec");
    assert_eq!(exec["get"]["x-kubernetes-group-version-kind"]["kind"], "PodExecOptions");
    let log = &document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}/log"]["get"];
    assert_eq!(log["responses"]["200"]["content"]["text/plain"]["schema"], json!({"type": "string"}));
    assert_eq!(
        document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}/status"]["put"]["operationId"],
        "replaceCoreV1NamespacedPodStatus"
    );

    let document = v3_document("apis/apps/v1");
    assert_references_resolve(&document, &document);
    let scale = &document["paths"]["/apis/apps/v1/namespaces/{namespace}/replicasets/{name}/scale"];
    assert_eq!(
        scale["get"]["x-kubernetes-group-version-kind"],
        json!({"group": "autoscaling", "version": "v1", "kind": "Scale"})
    );
    assert!(document["components"]["schemas"].get("io.k8s.api.autoscaling.v1.ScaleSpec").is_some());
}

#[test]
fn custom_kinds_are_named_by_their_group() {
    let document = v3_document("apis/example.com/v1");
    assert_references_resolve(&document, &document);
    let widget = &document["components"]["schemas"]["com.example.v1.Widget"];
    assert_eq!(widget["x-kubernetes-group-version-kind"][0]["kind"], "Widget");
    assert_eq!(
        widget["properties"]["metadata"]["allOf"][0]["$ref"],
        "#/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"
    );
    let patch = &document["paths"]["/apis/example.com/v1/widgets/{name}"]["patch"];
    assert_eq!(patch["operationId"], "patchExampleComV1Widget");
    assert!(patch["requestBody"]["content"].get("application/strategic-merge-patch+json").is_none());
}

#[test]
fn v2_matches_v3() {
    let document: Value = serde_json::from_slice(&documents().v2().json).unwrap();
    assert_references_resolve(&document, &document);
    assert_eq!(document["swagger"], "2.0");
    let pod = &document["definitions"]["io.k8s.api.core.v1.Pod"];
    assert_eq!(pod["properties"]["spec"]["$ref"], "#/definitions/io.k8s.api.core.v1.PodSpec");
    assert_eq!(document["definitions"][crate::schema::QUANTITY]["type"], "string");
    let patch = &document["paths"]["/api/v1/namespaces/{namespace}/pods/{name}"]["patch"];
    assert!(patch["consumes"].as_array().unwrap().contains(&json!("application/strategic-merge-patch+json")));
    assert_eq!(patch["parameters"][0]["in"], "body");
    assert!(
        patch["parameters"].as_array().unwrap().iter().any(|p| p["name"] == "fieldValidation" && p["type"] == "string")
    );
    assert!(document["paths"].get("/apis/example.com/v1/widgets").is_some());
    assert!(!String::from_utf8_lossy(&documents().v2().json).contains("#/components/"));
}

#[test]
fn explicit_components_take_precedence() {
    let definition = definition(
        gvk("", "v1", "Pod"),
        "pods",
        object_schema(
            Some("io.k8s.api.core.v1.Pod"),
            "",
            vec![("spec", Arc::new(object_schema(Some("x.Spec"), "how a field is used", vec![])))],
        ),
    );
    let explicit =
        BTreeMap::from([("x.Spec".to_owned(), Arc::new(object_schema(Some("x.Spec"), "what the type is", vec![])))]);
    let document: Value =
        serde_json::from_slice(&OpenApi::new(vec![Arc::new(definition)], explicit).v3("api/v1").unwrap().json).unwrap();
    let schemas = &document["components"]["schemas"];
    assert_eq!(schemas["x.Spec"]["description"], "what the type is");
    assert_eq!(schemas["io.k8s.api.core.v1.Pod"]["properties"]["spec"]["description"], "how a field is used");
}

#[test]
fn built_in_references_resolve_and_operation_ids_are_unique() {
    let definitions: Vec<_> = crate::builtin::definitions().into_iter().map(Arc::new).collect();
    let documents = OpenApi::new(definitions, crate::builtin::components().clone());
    let mut ids = std::collections::BTreeSet::new();
    let index: Value = serde_json::from_slice(&documents.v3_index("")).unwrap();
    for path in index["paths"].as_object().unwrap().keys() {
        let document: Value = serde_json::from_slice(&documents.v3(path).unwrap().json).unwrap();
        assert_references_resolve(&document, &document);
        let items = document["paths"].as_object().unwrap().values();
        for operation in items.flat_map(|item| item.as_object().unwrap().values()) {
            if let Some(id) = operation.get("operationId") {
                assert!(ids.insert(id.to_string()), "{id} twice");
            }
        }
    }
    assert!(ids.contains("\"patchAppsV1NamespacedDeploymentScale\""));
    let document: Value = serde_json::from_slice(&documents.v2().json).unwrap();
    assert_references_resolve(&document, &document);
}

/// The fields of a protobuf message with this number.
fn repeated_field(message: &[u8], number: u32) -> Vec<Vec<u8>> {
    let mut reader = crate::protobuf::wire::Reader::new(message);
    let mut values = Vec::new();
    while let Some((field, payload)) = reader.next_field().unwrap() {
        match payload {
            crate::protobuf::wire::Payload::Bytes(bytes) if field == number => values.push(bytes.to_vec()),
            crate::protobuf::wire::Payload::Varint(value) if field == number => values.push(value.to_string().into()),
            _ => {}
        }
    }
    values
}

/// Follows a path of field numbers, each of which must occur exactly once.
fn field_at(message: &[u8], path: &[u32]) -> Vec<u8> {
    path.iter().fold(message.to_vec(), |message, number| {
        let mut values = repeated_field(&message, *number);
        assert_eq!(values.len(), 1, "field {number}");
        values.remove(0)
    })
}

/// The value of a map's entry.
fn map_entry(map: &[u8], entry_field: u32, name: &str) -> Vec<u8> {
    let values = repeated_field(map, entry_field).into_iter().find(|entry| field_at(entry, &[1]) == name.as_bytes());
    field_at(&values.unwrap_or_else(|| panic!("no {name}")), &[2])
}

#[test]
fn v2_protobuf_matches_json() {
    let definitions: Vec<_> = crate::builtin::definitions().into_iter().map(Arc::new).collect();
    let documents = OpenApi::new(definitions, crate::builtin::components().clone());
    let json: Value = serde_json::from_slice(&documents.v2().json).unwrap();
    // The field numbers below are those in the tables of `gnostic.rs`.
    let document = documents.v2_protobuf();
    assert_eq!(field_at(&document, &[1]), b"2.0");
    assert_eq!(field_at(&document, &[2, 1]), TITLE.as_bytes());
    let (paths, definitions) = (field_at(&document, &[8]), field_at(&document, &[9]));
    assert_eq!(repeated_field(&paths, 2).len(), json["paths"].as_object().unwrap().len());
    assert_eq!(repeated_field(&definitions, 1).len(), json["definitions"].as_object().unwrap().len());

    let pod = map_entry(&definitions, 1, "io.k8s.api.core.v1.Pod");
    assert_eq!(field_at(&pod, &[22, 1]), b"object");
    let kinds = map_entry(&pod, 31, "x-kubernetes-group-version-kind");
    assert_eq!(
        serde_json::from_slice::<Value>(&field_at(&kinds, &[2])).unwrap(),
        json!([gvk_json(&gvk("", "v1", "Pod"))])
    );
    assert_eq!(
        field_at(&map_entry(&field_at(&pod, &[25]), 1, "spec"), &[1]),
        b"#/definitions/io.k8s.api.core.v1.PodSpec",
        "a reference"
    );
    let spec = map_entry(&definitions, 1, "io.k8s.api.core.v1.PodSpec");
    let containers = map_entry(&field_at(&spec, &[25]), 1, "containers");
    assert_eq!(field_at(&containers, &[23, 1, 1]), b"#/definitions/io.k8s.api.core.v1.Container", "items");
    let selector = map_entry(&field_at(&spec, &[25]), 1, "nodeSelector");
    assert_eq!(field_at(&selector, &[21, 1, 22, 1]), b"string", "additional properties");

    let patch = field_at(&map_entry(&paths, 2, "/api/v1/namespaces/{namespace}/pods/{name}"), &[8]);
    let parameters = repeated_field(&patch, 8);
    assert_eq!(field_at(&parameters[0], &[1, 1, 3]), b"body");
    let query: Vec<_> = parameters[1..].iter().map(|parameter| field_at(parameter, &[1, 2, 3, 4])).collect();
    assert!(query.contains(&b"fieldValidation".to_vec()));
    let ok = map_entry(&field_at(&patch, &[9]), 1, "200");
    assert_eq!(field_at(&ok, &[1, 2, 1, 1]), b"#/definitions/io.k8s.api.core.v1.Pod", "response schema");
    assert_eq!(field_at(&document, &[12, 1, 1]), b"BearerToken");
    assert_eq!(field_at(&document, &[13, 1, 2, 2, 2]), b"authorization");
}
