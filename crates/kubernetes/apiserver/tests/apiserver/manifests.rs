//! Tests that real-world manifests get the same status code as from kube-apiserver.
//!
//! The first test replays a recording from `../shared/oracle`, and is skipped without it. Each line has an object from
//! a public project and the status code with which kube-apiserver answered its creation.

use crate::accounts;
use crate::support::{get, post, start};
use apimachinery::auth::GROUP_MASTERS;
use controller_runtime::LogicalClusters as _;
use flate2::read::GzDecoder;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader};

const ORACLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../../shared/oracle");

#[tokio::test]
async fn the_name_of_a_disruption_budget_is_any_path_segment() {
    let env = start().await;
    let client = env.admin("root").await;
    for (name, status) in [("minTwo", 201), ("db:primary", 201), ("a%b", 422)] {
        let budget = json!({"metadata": {"name": name}, "spec": {"minAvailable": 2}});
        let response = post(&client, "/apis/policy/v1/namespaces/default/poddisruptionbudgets", budget).await;
        assert_eq!(response.status, status, "{}", response.text());
    }
}

#[tokio::test]
async fn rules_on_map_keys_are_accepted_and_limited_at_run_time() {
    let env = start().await;
    let client = env.admin("root").await;
    let rule = format!("self.all(key, key.matches('^({}x+)$'))", "north|south|".repeat(10));
    let zones = json!({
        "type": "object", "maxProperties": 4, "additionalProperties": {"type": "integer"},
        "x-kubernetes-validations": [{"rule": rule, "message": "unknown zone"}],
    });
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"zones": zones}}});
    let crd = json!({"metadata": {"name": "pools.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "pools", "kind": "Pool"},
        "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
    }});
    let created = post(&client, "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd).await;
    assert_eq!(created.status, 201, "{}", created.text());
    for (key, status, text) in
        [("north", 201, "north"), ("up", 422, "unknown zone"), (&"x".repeat(500_000), 422, "cost")]
    {
        let pool =
            json!({"apiVersion": "example.com/v1", "kind": "Pool", "metadata": {"name": "p"}, "zones": {key: 1}});
        let response = post(&client, "/apis/example.com/v1/pools?dryRun=All", pool).await;
        assert!(response.status == status && response.text().contains(text), "{:.500}", response.text());
    }
}

mod long {
    use super::*;

    #[tokio::test]
    async fn every_recorded_manifest_gets_the_recorded_status() {
        if !std::path::Path::new(ORACLE).exists() {
            test_support::skip!("{ORACLE} is absent");
        }
        let file = File::open(format!("{ORACLE}/manifests/objects.jsonl.gz")).unwrap();
        // The manifests must also fit in the default limits of an account.
        let env = accounts::start().await;
        let cluster = accounts::create_cluster(&env, accounts::ALICE, "a").await;
        let lifetime = std::time::Duration::from_secs(3600);
        let groups = [GROUP_MASTERS.to_owned()];
        let credential =
            env.server.administration().issue_credential(&cluster, "admin", &groups, lifetime).await.unwrap();
        let client = env.with_certificate(&credential);
        let (mut discovery, mut mismatches, mut count) = (HashMap::new(), Vec::new(), 0);
        for line in BufReader::new(GzDecoder::new(file)).lines() {
            count += 1;
            let mut case: Value = serde_json::from_str(&line.unwrap()).unwrap();
            let object = case["object"].take();
            let prefix = match object["apiVersion"].as_str().unwrap() {
                "v1" => "/api/v1".to_owned(),
                version => format!("/apis/{version}"),
            };
            // All CRDs come first in the file, so a cached discovery document already lists every custom kind.
            if !discovery.contains_key(&prefix) {
                discovery.insert(prefix.clone(), get(&client, &prefix).await.json());
            }
            let mut resources = discovery[&prefix]["resources"].as_array().into_iter().flatten();
            let Some(resource) = resources.find(|resource| resource["kind"] == object["kind"]) else {
                mismatches.push(format!("{}: {} is not served", case["source"], object["kind"]));
                continue;
            };
            let plural = resource["name"].as_str().unwrap();
            let namespace = if resource["namespaced"] == true { "/namespaces/default" } else { "" };
            let dry_run = if plural == "customresourcedefinitions" { "" } else { "&dryRun=All" };
            let response =
                post(&client, &format!("{prefix}{namespace}/{plural}?fieldValidation=Strict{dry_run}"), object).await;
            if case["status"] != response.status {
                mismatches.push(format!("{case}: got {} {}", response.status, response.json()["message"]));
            }
        }
        assert!(mismatches.is_empty(), "{} of {count} differ:\n{}", mismatches.len(), mismatches.join("\n"));
        assert!(count >= 981, "only {count} objects were read");
    }
}
