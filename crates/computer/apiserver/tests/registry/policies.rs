//! Validating and mutating admission policies.

use crate::support::{DEPLOYMENTS, Harness, MAPS, PODS, TestResponse, config_map, deployment, labelled, pod, version};
use serde_json::{Value, json};

const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";

/// Returns match constraints for creating and updating `resources`.
fn rules(group: &str, resources: &[&str]) -> Value {
    json!({"resourceRules": [{
        "apiGroups": [group], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": resources,
    }]})
}

impl Harness {
    /// Creates a policy and a binding of it, both called `name`.
    async fn create_policy(&self, family: &str, name: &str, spec: Value, mut binding: Value) {
        let path = format!("{ADMISSION}/{}admissionpolicies", family.to_lowercase());
        let kind = format!("{family}AdmissionPolicy");
        let mut policy = json!({"kind": kind, "metadata": {"name": name}, "spec": spec});
        policy["apiVersion"] = "admissionregistration.k8s.io/v1".into();
        self.call("a", &format!("create {path}"), policy.clone()).await.expect(201);
        binding["policyName"] = name.into();
        policy["kind"] = format!("{kind}Binding").into();
        policy["spec"] = binding;
        let path = path.replace("policies", "policybindings");
        self.call("a", &format!("create {path}"), policy).await.expect(201);
    }

    async fn create(&self, path: &str, object: Value) -> TestResponse {
        self.call("a", &format!("create {path}"), object).await
    }
}

fn deny() -> Value {
    json!({"validationActions": ["Deny"]})
}

#[tokio::test]
async fn bound_policy_denies_matching_requests() {
    let harness = Harness::new().await;
    let spec = json!({
        "matchConstraints": rules("apps", &["deployments"]),
        "variables": [{"name": "wanted", "expression": "object.spec.replicas"}],
        "validations": [{
            "expression": "variables.wanted <= 5",
            "messageExpression": "'at most 5 replicas, not ' + string(variables.wanted)",
        }],
    });
    harness.create_policy("Validating", "few", spec, deny()).await;
    harness.create(DEPLOYMENTS, deployment("small")).await.expect(201);
    let mut large = deployment("large");
    large["spec"]["replicas"] = 6.into();
    let rejected = harness.create(DEPLOYMENTS, large.clone()).await;
    let error_text = "ValidatingAdmissionPolicy 'few' with binding 'few' denied request: at most 5 replicas, not 6";
    assert_eq!(rejected.body["details"]["causes"], json!([{"message": error_text}]));
    assert_eq!(rejected.expect_error(422, "Invalid"), format!("deployments.apps \"large\" is forbidden: {error_text}"));

    let six = json!({"spec": {"replicas": 6}});
    let patched = harness.patch("a", &format!("{DEPLOYMENTS}/small"), "merge", six).await;
    patched.expect_error(422, "Invalid");
    harness.call("b", &format!("create {DEPLOYMENTS}"), large.clone()).await.expect(201);

    harness
        .call("a", &format!("delete {ADMISSION}/validatingadmissionpolicybindings/few"), Value::Null)
        .await
        .expect(200);
    harness.create(DEPLOYMENTS, large).await.expect(201);
}

#[tokio::test]
async fn a_policy_warns() {
    let harness = Harness::new().await;
    let spec = json!({
        "matchConstraints": rules("", &["configmaps"]),
        "validations": [{"expression": "has(object.metadata.labels)", "message": "labels help"}],
    });
    harness.create_policy("Validating", "labels", spec, json!({"validationActions": ["Warn", "Audit"]})).await;
    let created = harness.create(MAPS, config_map("m")).await;
    let warning = "Validation failed for ValidatingAdmissionPolicy 'labels' with binding 'labels': labels help";
    assert!(created.warnings.len() == 1 && created.warnings[0].contains(warning), "{:?}", created.warnings);
    created.expect(201);
    assert_eq!(harness.create(MAPS, labelled("n", "x")).await.warnings, [""; 0]);
}

#[tokio::test]
async fn parameters_come_from_objects_of_any_kind() {
    let harness = Harness::new().await;
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "limits.example.com"},
        "spec": {
            "group": "example.com", "scope": "Cluster",
            "names": {"plural": "limits", "singular": "limit", "kind": "Limit"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {
                "type": "object", "properties": {"max": {"type": "integer"}},
            }}}],
        },
    });
    let spec = |api_version: &str, kind: &str, max: &str| {
        json!({
            "paramKind": {"apiVersion": api_version, "kind": kind},
            "matchConstraints": rules("apps", &["deployments"]),
            "validations": [{"expression": format!("object.spec.replicas <= {max}"), "message": kind}],
        })
    };
    let bound = |reference: Value| {
        let mut reference = reference;
        reference["parameterNotFoundAction"] = "Deny".into();
        json!({"validationActions": ["Deny"], "paramRef": reference})
    };
    let denied = async |replicas: i64| {
        let mut object = deployment("d");
        object["spec"]["replicas"] = replicas.into();
        let message = harness.call("a", &format!("create {DEPLOYMENTS}?dryRun=All"), object).await;
        let message = message.body["message"].as_str().unwrap_or_default().to_owned();
        message.rsplit("denied request: ").next().unwrap_or_default().to_owned()
    };
    let namespaced = spec("v1", "ConfigMap", "int(params.data.max)");
    harness.create_policy("Validating", "map", namespaced, bound(json!({"name": "limit"}))).await;
    let missing = "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction";
    assert_eq!(denied(1).await, missing);
    let mut map = config_map("limit");
    map["data"] = json!({"max": "5"});
    harness.create(MAPS, map).await.expect(201);
    assert_eq!([denied(5).await, denied(6).await], ["", "ConfigMap"]);

    let selected = bound(json!({"selector": {"matchLabels": {"use": "yes"}}}));
    harness.create_policy("Validating", "own", spec("example.com/v1", "Limit", "params.max"), selected).await;
    let unknown =
        "failed to configure policy: failed to find resource referenced by paramKind: 'example.com/v1, Kind=Limit'";
    assert_eq!(denied(1).await, unknown);
    harness.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd).await.expect(201);
    assert_eq!(denied(1).await, missing);
    for (name, max) in [("three", 3), ("four", 4)] {
        let limit = json!({
            "apiVersion": "example.com/v1", "kind": "Limit",
            "metadata": {"name": name, "labels": {"use": "yes"}}, "max": max,
        });
        harness.create("/apis/example.com/v1/limits", limit).await.expect(201);
    }
    assert_eq!([denied(3).await, denied(4).await], ["", "Limit"], "every selected parameter object applies");
}

#[tokio::test]
async fn evaluation_errors_follow_the_failure_policy() {
    let harness = Harness::new().await;
    let spec = |failure: &str| {
        json!({
            "failurePolicy": failure, "matchConstraints": rules("", &["configmaps"]),
            "validations": [{"expression": "object.data.nothing == 'x'"}],
        })
    };
    harness.create_policy("Validating", "lax", spec("Ignore"), deny()).await;
    harness.create(MAPS, config_map("m")).await.expect(201);
    harness.create_policy("Validating", "strict", spec("Fail"), deny()).await;
    let error_text = harness.create(MAPS, config_map("n")).await.expect_error(422, "Invalid");
    let suffix = "denied request: expression 'object.data.nothing == 'x'' resulted in error: no such key: nothing";
    assert!(error_text.ends_with(suffix), "{error_text}");
}

#[tokio::test]
async fn mutations_survive_reapply() {
    let harness = Harness::new().await;
    let spec = json!({
        "matchConstraints": rules("", &["configmaps", "pods"]), "reinvocationPolicy": "IfNeeded",
        "matchConditions": [{"name": "unlabelled", "expression": "!has(object.metadata.labels) || !('team' in object.metadata.labels)"}],
        "mutations": [
            {"patchType": "ApplyConfiguration", "applyConfiguration": {
                "expression": "Object{metadata: Object.metadata{labels: {'team': 'a'}}}",
            }},
            {"patchType": "JSONPatch", "jsonPatch": {
                "expression": "[JSONPatch{op: 'add', path: '/metadata/labels/second', value: 'yes'}]",
            }},
        ],
    });
    harness.create_policy("Mutating", "team", spec, json!({})).await;
    let created = harness.create(PODS, pod("p")).await.expect(201);
    assert_eq!(created["metadata"]["labels"], json!({"app": "x", "team": "a", "second": "yes"}));

    let apply = async |value: &str| {
        let configuration = json!({
            "apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"k": value},
        });
        let line = format!("patch {MAPS}/m?fieldManager=me");
        let headers = [("content-type", "application/apply-patch+yaml")];
        harness.send("a", &line, &headers, configuration.to_string()).await
    };
    let first = apply("1").await.expect(201);
    assert_eq!(first["metadata"]["labels"], json!({"team": "a", "second": "yes"}));
    let second = apply("2").await.expect(200);
    assert_eq!((&second["metadata"]["labels"], &second["data"]["k"]), (&first["metadata"]["labels"], &json!("2")));
    assert_eq!(version(&apply("2").await.expect(200)), version(&second), "nothing changes any more");
}

#[tokio::test]
async fn expressions_are_checked_when_a_policy_is_created() {
    let harness = Harness::new().await;
    let create = async |spec: Value| {
        let policy = json!({
            "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy",
            "metadata": {"name": "p"}, "spec": spec,
        });
        harness.create(&format!("{ADMISSION}/validatingadmissionpolicies"), policy).await
    };
    let spec = |expression: &str| json!({"matchConstraints": rules("apps", &["deployments"]), "validations": [{"expression": expression}]});
    let error_text = create(spec("object.spec.replicas")).await.expect_error(422, "Invalid");
    let suffix =
        "spec.validations[0].expression: Invalid value: \"object.spec.replicas\": must evaluate to bool but got dyn";
    assert!(error_text.ends_with(suffix), "{error_text}");
    let error_text = create(spec("params.x == 1")).await.expect_error(422, "Invalid");
    assert!(
        error_text.contains("compilation failed: ERROR: <input>:1:1: undeclared reference to 'params'"),
        "{error_text}"
    );

    // An unknown field causes a type-checking warning instead of an error.
    let created =
        create(spec("object.spec.replicas > 1 && object.spec.nothing == 1 && has(object.metadata.labels)")).await;
    let status = created.expect(201)["status"].clone();
    let warnings = &status["typeChecking"]["expressionWarnings"];
    assert_eq!(
        (&status["observedGeneration"], &warnings[0]["fieldRef"]),
        (&json!(1), &json!("spec.validations[0].expression"))
    );
    let warning = warnings[0]["warning"].as_str().unwrap();
    assert!(warning.starts_with("apps/v1, Kind=Deployment: ERROR: <input>:1:"), "{warning}");
    assert!(warning.contains("undefined field 'nothing'"), "{warning}");
}
