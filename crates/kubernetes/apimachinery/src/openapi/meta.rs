//! OpenAPI schemas of the `meta/v1` types and `Scale`, which all API groups share.

use super::components::reference;
pub(super) use crate::schema::OBJECT_META;
use k8s_openapi::api::core::v1::ConfigMap;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};
use std::sync::LazyLock;

const META_PREFIX: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.";
pub(super) const LIST_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta";
pub(super) const STATUS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Status";
pub(super) const DELETE_OPTIONS: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.DeleteOptions";
pub(super) const PATCH: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.Patch";
pub(super) const WATCH_EVENT: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.WatchEvent";
pub(super) const SCALE: &str = "io.k8s.api.autoscaling.v1.Scale";
const RAW_EXTENSION: &str = "io.k8s.apimachinery.pkg.runtime.RawExtension";

/// Returns the description that Kubernetes gives `apiVersion`, `kind` or `metadata`. It is the same for most kinds.
pub(super) fn standard_description(field: &str) -> &'static str {
    static ANY_KIND: LazyLock<Value> =
        LazyLock::new(|| ConfigMap::json_schema(&mut SchemaGenerator::default()).to_value());
    ANY_KIND["properties"][field]["description"].as_str().unwrap_or_default()
}

/// Returns the v3 schema of a shared type.
pub(super) fn component(name: &str) -> Option<Value> {
    let meta_ref = |name: &str| reference(&format!("{META_PREFIX}{name}"));
    let value = match name {
        LIST_META => object_schema(
            "Metadata of a list.",
            &json!({
                "continue": string_schema("Set if more items are available. Pass it as `continue` to fetch the next page."),
                "remainingItemCount": {"type": "integer", "format": "int64", "description": "How many items follow in the rest of the list."},
                "resourceVersion": string_schema("The version of the list, from which a watch can start."),
                "selfLink": string_schema("No longer set."),
            }),
        ),
        STATUS => kind_schema(
            "The outcome of a request that returns no other object.",
            "Status",
            json!({
                "status": string_schema("`Success` or `Failure`."),
                "message": string_schema("Human-readable description of the result."),
                "reason": string_schema("Machine-readable reason for the failure."),
                "code": {"type": "integer", "format": "int32", "description": "HTTP status code."},
                "details": {"allOf": [meta_ref("StatusDetails")], "description": "Additional data for the reason."},
                "metadata": {"allOf": [meta_ref("ListMeta")], "default": {}},
            }),
        ),
        _ => match name.strip_prefix(META_PREFIX) {
            Some("StatusDetails") => object_schema(
                "Additional data about a Status.",
                &json!({
                    "causes": {"type": "array", "items": meta_ref("StatusCause"), "x-kubernetes-list-type": "atomic", "description": "The individual causes of the failure."},
                    "group": string_schema("Group of the resource."),
                    "kind": string_schema("Kind of the resource."),
                    "name": string_schema("Name of the resource."),
                    "retryAfterSeconds": {"type": "integer", "format": "int32", "description": "Seconds to wait before retrying."},
                    "uid": string_schema("UID of the resource."),
                }),
            ),
            Some("StatusCause") => object_schema(
                "One cause of a failure.",
                &json!({
                    "field": string_schema("The field that caused it, such as `items[0].name`."),
                    "message": string_schema("Human-readable description of the cause."),
                    "reason": string_schema("Machine-readable type of the cause."),
                }),
            ),
            Some("DeleteOptions") => kind_schema(
                "Options for deleting an object.",
                "DeleteOptions",
                json!({
                    "dryRun": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "atomic", "description": "`All` validates the request without persisting it."},
                    "gracePeriodSeconds": {"type": "integer", "format": "int64", "description": "Seconds allowed for graceful termination. Zero deletes immediately."},
                    "orphanDependents": {"type": "boolean", "description": "Deprecated: use propagationPolicy."},
                    "preconditions": {"allOf": [meta_ref("Preconditions")], "description": "Conditions that must hold for the deletion to proceed."},
                    "propagationPolicy": string_schema("How dependents are garbage collected: `Orphan`, `Background` or `Foreground`."),
                }),
            ),
            Some("Preconditions") => object_schema(
                "Conditions that must hold before an object is deleted.",
                &json!({"resourceVersion": string_schema("The version to delete."), "uid": string_schema("The UID to delete.")}),
            ),
            Some("Patch") => {
                json!({"type": "object", "description": "A patch in one of the media types of the operation."})
            }
            Some("WatchEvent") => {
                let fields = json!({
                    "type": {"type": "string", "default": "", "description": "ADDED, MODIFIED, DELETED, BOOKMARK or ERROR."},
                    "object": {"allOf": [reference(RAW_EXTENSION)], "description": "The object, or a Status for ERROR."},
                });
                let mut value = object_schema("One event of a watch.", &fields);
                value["required"] = json!(["type", "object"]);
                value["x-kubernetes-group-version-kind"] =
                    json!([{"group": "", "version": "v1", "kind": "WatchEvent"}]);
                value
            }
            _ => match name {
                RAW_EXTENSION => json!({"type": "object", "description": "Any object."}),
                SCALE => {
                    let mut value = kind_schema(
                        "How many replicas a workload should have.",
                        "Scale",
                        json!({
                            "metadata": {"allOf": [reference(OBJECT_META)], "default": {}},
                            "spec": {"allOf": [reference("io.k8s.api.autoscaling.v1.ScaleSpec")], "default": {}},
                            "status": {"allOf": [reference("io.k8s.api.autoscaling.v1.ScaleStatus")], "default": {}},
                        }),
                    );
                    value["x-kubernetes-group-version-kind"] =
                        json!([{"group": "autoscaling", "version": "v1", "kind": "Scale"}]);
                    value
                }
                "io.k8s.api.autoscaling.v1.ScaleSpec" => object_schema(
                    "The desired scale.",
                    &json!({"replicas": {"type": "integer", "format": "int32", "description": "Desired number of replicas."}}),
                ),
                "io.k8s.api.autoscaling.v1.ScaleStatus" => {
                    let fields = json!({
                        "replicas": {"type": "integer", "format": "int32", "default": 0, "description": "Observed number of replicas."},
                        "selector": string_schema("Label selector of the replicas, as a string."),
                    });
                    let mut value = object_schema("The observed scale.", &fields);
                    value["required"] = json!(["replicas"]);
                    value
                }
                _ => return None,
            },
        },
    };
    Some(value)
}

fn string_schema(description: &str) -> Value {
    json!({"type": "string", "description": description})
}

fn object_schema(description: &str, properties: &Value) -> Value {
    json!({"type": "object", "description": description, "properties": properties})
}

fn kind_schema(description: &str, kind: &str, mut properties: Value) -> Value {
    properties["apiVersion"] = string_schema(standard_description("apiVersion"));
    properties["kind"] = string_schema(standard_description("kind"));
    let mut value = object_schema(description, &properties);
    value["x-kubernetes-group-version-kind"] = json!([{"group": "", "version": "v1", "kind": kind}]);
    value
}
