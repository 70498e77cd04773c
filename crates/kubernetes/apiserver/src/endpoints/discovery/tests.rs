//! Tests the discovery documents of the built-in kinds.
//!
//! `built_in(true)` selects the documents that list all kinds, including any that serve only to manage clusters.

use super::*;
use serde_json::Value;

/// Builds a catalog in which `pods/log` is the only subresource with a registered handler.
fn catalog() -> Catalog {
    let pods = GroupResource { group: String::new(), resource: "pods".into() };
    Catalog::new(apimachinery::builtin::all(), &HashSet::from([(pods, "log".to_owned())]))
}

fn document_at(catalog: &Catalog, path: &str) -> Value {
    serde_json::from_slice(&catalog.built_in(true).documents.get(path).unwrap().json).unwrap()
}

fn resource_names(list: &Value) -> Vec<&str> {
    list["resources"].as_array().unwrap().iter().filter_map(|r| r["name"].as_str()).collect()
}

#[test]
fn omits_subresources_without_a_handler() {
    let catalog = catalog();
    let core = document_at(&catalog, "/api/v1");
    let names = resource_names(&core);
    for present in ["pods", "pods/log", "pods/binding", "pods/eviction", "pods/status", "namespaces/finalize"] {
        assert!(names.contains(&present), "{present}");
    }
    for absent in ["pods/exec", "pods/proxy", "services/proxy", "serviceaccounts/token"] {
        assert!(!names.contains(&absent), "{absent}");
    }
    assert_eq!(core["groupVersion"], "v1");
}

#[test]
fn legacy_and_aggregated_discovery_agree() {
    let catalog = catalog();
    let groups = document_at(&catalog, "/apis");
    let aggregated: Value =
        serde_json::from_slice(&catalog.built_in(true).documents.aggregated("/apis").unwrap().json).unwrap();
    let legacy_names: Vec<&Value> = groups["groups"].as_array().unwrap().iter().map(|g| &g["name"]).collect();
    let aggregated_names: Vec<&Value> =
        aggregated["items"].as_array().unwrap().iter().map(|g| &g["metadata"]["name"]).collect();
    assert_eq!(legacy_names, aggregated_names);
    let apps = document_at(&catalog, "/apis/apps/v1");
    let scale = apps["resources"].as_array().unwrap().iter().find(|r| r["name"] == "deployments/scale").unwrap();
    assert_eq!(
        (&scale["group"], &scale["version"], &scale["kind"]),
        (&"autoscaling".into(), &"v1".into(), &"Scale".into())
    );
    assert_eq!(document_at(&catalog, "/apis/apps")["preferredVersion"]["groupVersion"], "apps/v1");
    assert!(catalog.built_in(true).definition("apps", "v1", "deployments").is_some());
    assert!(catalog.built_in(true).definition("apps", "v2", "deployments").is_none());
}
