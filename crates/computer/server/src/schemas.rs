//! Generates the APIResourceSchema files in `schemas/` from the kinds that the programs register, and tests that the
//! committed files are up to date.

mod render;

use apimachinery::builtin::{self, apiextensions};
use apimachinery::definition::ResourceDefinition;
use apimachinery::parse::yaml;
use apiserver::ServerBuilder;
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

const DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../schemas");
const UPDATE_COMMAND: &str = "UPDATE_SCHEMAS=1 cargo test -p server api_schemas";
/// The API groups of other projects, including their subdomains. Those projects publish their own schemas.
const FOREIGN_DOMAINS: [&str; 3] = ["external-secrets.io", "k8s.io", "kcp.io"];

#[tokio::test]
async fn api_schemas_are_up_to_date() {
    let specs: Vec<Value> = own_definitions().iter().map(render::spec).collect();
    assert_accepted_as_crds(&specs).await;
    let expected: BTreeMap<PathBuf, String> = specs.iter().map(schema_file).collect();
    if std::env::var_os("UPDATE_SCHEMAS").is_some() {
        for path in read_schema_files().keys() {
            fs::remove_file(path).unwrap();
        }
        for (path, content) in &expected {
            fs::write(path, content).unwrap();
        }
    }
    let committed = read_schema_files();
    for path in expected.keys().chain(committed.keys()) {
        assert!(committed.get(path) == expected.get(path), "{} is stale; run `{UPDATE_COMMAND}`", path.display());
    }
}

/// Returns the path and the content of a kind's file.
fn schema_file(spec: &Value) -> (PathBuf, String) {
    let text = |pointer: &str| spec.pointer(pointer).and_then(Value::as_str).unwrap();
    let resource = format!("{}.{}", text("/names/plural"), text("/group"));
    // The spec of an APIResourceSchema is immutable, so its name must change with it.
    let mut sorted = spec.clone();
    sorted.sort_all_objects();
    let digest = ring::digest::digest(&ring::digest::SHA256, sorted.to_string().as_bytes());
    let name = format!("{}-{}.{resource}", text("/versions/0/name"), HEXLOWER.encode(&digest.as_ref()[..4]));
    let manifest = json!({
        "apiVersion": "apis.kcp.io/v1alpha1", "kind": "APIResourceSchema", "metadata": {"name": name}, "spec": spec,
    });
    let content = format!("# Generated. See README.md.\n{}", yaml::from_json(&manifest));
    (PathBuf::from(format!("{DIRECTORY}/{resource}.yaml")), content)
}

fn read_schema_files() -> BTreeMap<PathBuf, String> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(DIRECTORY).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "yaml") {
            let content = fs::read_to_string(&path).unwrap();
            files.insert(path, content);
        }
    }
    files
}

/// Returns this project's kinds among those that the server and the bidder serve.
fn own_definitions() -> Vec<ResourceDefinition> {
    let mut by_name = BTreeMap::new();
    // A program serves a vault's kind only while it uses that vault.
    let vault_kinds = vec![vault_openbao::kinds::server_definition(), vault_openbao::kinds::remote_definition()];
    for definition in [server_base::kinds::definitions(), bidder_server::definitions(), vault_kinds].concat() {
        let group = format!(".{}", definition.gvk.group);
        let is_foreign = FOREIGN_DOMAINS.iter().any(|domain| group.ends_with(&format!(".{domain}")));
        // Built-in groups such as `apps` are not domain names.
        if definition.gvk.group.contains('.') && !is_foreign && !definition.names.plural.starts_with("unsupported") {
            by_name.entry(definition.gvk.clone()).or_insert(definition);
        }
    }
    assert!(by_name.keys().any(|gvk| gvk.group == api::GROUP && gvk.kind == "Cluster"));
    by_name.into_values().collect()
}

/// Creates a CRD from each spec, in another group. The server rejects a schema that is not structural or has a `$ref`.
async fn assert_accepted_as_crds(specs: &[Value]) {
    let store = Arc::new(store::Memory::default());
    let builder =
        ServerBuilder::open(store, builtin::definitions(), |_| Vec::new(), Default::default(), Default::default());
    let server = builder.await.unwrap().build();
    let client = server_base::api_profile::root_client(&server);
    let mut rejections = Vec::new();
    for spec in specs {
        let text = |pointer: &str| spec.pointer(pointer).and_then(Value::as_str).unwrap();
        let (version, plural) = (text("/versions/0/name"), text("/names/plural"));
        let group = format!("{version}.{}.example.com", text("/group"));
        let mut crd = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": format!("{plural}.{group}")}, "spec": spec,
        });
        crd["spec"]["group"] = group.as_str().into();
        crd["spec"]["versions"][0]["schema"] = json!({"openAPIV3Schema": spec["versions"][0]["schema"]});
        let path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions?fieldValidation=Strict";
        match client.post_json::<Value>(path, &crd).await {
            Ok(created) => {
                assert!(apiextensions::is_established(&created), "{plural}: {}", created["status"]);
                let list: Value = client.get_json(&format!("/apis/{group}/{version}/{plural}")).await.unwrap();
                assert_eq!(list["kind"], text("/names/listKind"));
            }
            Err(error) => rejections.push(error.to_string()),
        }
    }
    assert!(rejections.is_empty(), "the server rejects these schemas:\n{}", rejections.join("\n"));
}
