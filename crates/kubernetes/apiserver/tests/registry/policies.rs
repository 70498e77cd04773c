//! Validating and mutating admission policies.

use crate::support::{
    CONFIG_MAPS, DEPLOYMENTS, Harness, PODS, TestResponse, config_map, deployment, labelled_config_map, pod,
    resource_version,
};
use serde_json::{Value, json};

const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";

/// Returns match constraints for creating and updating `resources`.
fn match_constraints(group: &str, resources: &[&str]) -> Value {
    json!({"resourceRules": [{
        "apiGroups": [group], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": resources,
    }]})
}

impl Harness {
    /// Creates a policy and a binding of it, both called `name`.
    async fn create_policy(&self, policy_type: &str, name: &str, spec: Value, mut binding: Value) {
        let path = format!("{ADMISSION}/{}admissionpolicies", policy_type.to_lowercase());
        let kind = format!("{policy_type}AdmissionPolicy");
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

fn deny_binding() -> Value {
    json!({"validationActions": ["Deny"]})
}

#[tokio::test]
async fn bound_policy_denies_matching_requests() {
    let harness = Harness::new().await;
    let spec = json!({
        "matchConstraints": match_constraints("apps", &["deployments"]),
        "variables": [{"name": "wanted", "expression": "object.spec.replicas"}],
        "validations": [{
            "expression": "variables.wanted <= 5",
            "messageExpression": "'at most 5 replicas, not ' + string(variables.wanted)",
        }],
    });
    harness.create_policy("Validating", "few", spec, deny_binding()).await;
    harness.create(DEPLOYMENTS, deployment("small")).await.expect(201);
    let mut large = deployment("large");
    large["spec"]["replicas"] = 6.into();
    let rejected = harness.create(DEPLOYMENTS, large.clone()).await;
    let error_text = "ValidatingAdmissionPolicy 'few' with binding 'few' denied request: at most 5 replicas, not 6";
    assert_eq!(rejected.body["details"]["causes"], json!([{"message": error_text}]));
    assert_eq!(rejected.expect_error(422, "Invalid"), format!("deployments.apps \"large\" is forbidden: {error_text}"));

    let scale_up = json!({"spec": {"replicas": 6}});
    let patched = harness.patch("a", &format!("{DEPLOYMENTS}/small"), "merge", scale_up).await;
    patched.expect_error(422, "Invalid");
    harness.call("b", &format!("create {DEPLOYMENTS}"), large.clone()).await.expect(201);

    harness
        .call("a", &format!("delete {ADMISSION}/validatingadmissionpolicybindings/few"), Value::Null)
        .await
        .expect(200);
    harness.create(DEPLOYMENTS, large).await.expect(201);
}

#[tokio::test]
async fn warn_action_returns_a_warning() {
    let harness = Harness::new().await;
    let spec = json!({
        "matchConstraints": match_constraints("", &["configmaps"]),
        "validations": [{"expression": "has(object.metadata.labels)", "message": "labels help"}],
    });
    harness.create_policy("Validating", "labels", spec, json!({"validationActions": ["Warn", "Audit"]})).await;
    let created = harness.create(CONFIG_MAPS, config_map("m")).await;
    let warning = "Validation failed for ValidatingAdmissionPolicy 'labels' with binding 'labels': labels help";
    assert!(created.warnings.len() == 1 && created.warnings[0].contains(warning), "{:?}", created.warnings);
    created.expect(201);
    assert_eq!(harness.create(CONFIG_MAPS, labelled_config_map("n", "x")).await.warnings, [""; 0]);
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
            "matchConstraints": match_constraints("apps", &["deployments"]),
            "validations": [{"expression": format!("object.spec.replicas <= {max}"), "message": kind}],
        })
    };
    let binding_with = |reference: Value| {
        let mut reference = reference;
        reference["parameterNotFoundAction"] = "Deny".into();
        json!({"validationActions": ["Deny"], "paramRef": reference})
    };
    let denial_for = async |replicas: i64| {
        let mut object = deployment("d");
        object["spec"]["replicas"] = replicas.into();
        let message = harness.call("a", &format!("create {DEPLOYMENTS}?dryRun=All"), object).await;
        let message = message.body["message"].as_str().unwrap_or_default().to_owned();
        message.rsplit("denied request: ").next().unwrap_or_default().to_owned()
    };
    let namespaced = spec("v1", "ConfigMap", "int(params.data.max)");
    harness.create_policy("Validating", "map", namespaced, binding_with(json!({"name": "limit"}))).await;
    let missing_params_error =
        "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction";
    assert_eq!(denial_for(1).await, missing_params_error);
    let mut map = config_map("limit");
    map["data"] = json!({"max": "5"});
    harness.create(CONFIG_MAPS, map).await.expect(201);
    assert_eq!([denial_for(5).await, denial_for(6).await], ["", "ConfigMap"]);

    let selected = binding_with(json!({"selector": {"matchLabels": {"use": "yes"}}}));
    harness.create_policy("Validating", "own", spec("example.com/v1", "Limit", "params.max"), selected).await;
    let unknown_kind_error =
        "failed to configure policy: failed to find resource referenced by paramKind: 'example.com/v1, Kind=Limit'";
    assert_eq!(denial_for(1).await, unknown_kind_error);
    harness.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd).await.expect(201);
    assert_eq!(denial_for(1).await, missing_params_error);
    for (name, max) in [("three", 3), ("four", 4)] {
        let limit = json!({
            "apiVersion": "example.com/v1", "kind": "Limit",
            "metadata": {"name": name, "labels": {"use": "yes"}}, "max": max,
        });
        harness.create("/apis/example.com/v1/limits", limit).await.expect(201);
    }
    assert_eq!([denial_for(3).await, denial_for(4).await], ["", "Limit"], "every selected parameter object applies");
}

#[tokio::test]
async fn evaluation_errors_follow_the_failure_policy() {
    let harness = Harness::new().await;
    let spec = |failure_policy: &str| {
        json!({
            "failurePolicy": failure_policy, "matchConstraints": match_constraints("", &["configmaps"]),
            "validations": [{"expression": "object.data.nothing == 'x'"}],
        })
    };
    harness.create_policy("Validating", "lax", spec("Ignore"), deny_binding()).await;
    harness.create(CONFIG_MAPS, config_map("m")).await.expect(201);
    harness.create_policy("Validating", "strict", spec("Fail"), deny_binding()).await;
    let error_text = harness.create(CONFIG_MAPS, config_map("n")).await.expect_error(422, "Invalid");
    let suffix = "denied request: expression 'object.data.nothing == 'x'' resulted in error: no such key: nothing";
    assert!(error_text.ends_with(suffix), "{error_text}");
}

#[tokio::test]
async fn mutations_survive_reapply() {
    let harness = Harness::new().await;
    let spec = json!({
        "matchConstraints": match_constraints("", &["configmaps", "pods"]), "reinvocationPolicy": "IfNeeded",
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
        let request_line = format!("patch {CONFIG_MAPS}/m?fieldManager=me");
        let headers = [("content-type", "application/apply-patch+yaml")];
        harness.send("a", &request_line, &headers, configuration.to_string()).await
    };
    let first = apply("1").await.expect(201);
    assert_eq!(first["metadata"]["labels"], json!({"team": "a", "second": "yes"}));
    let second = apply("2").await.expect(200);
    assert_eq!((&second["metadata"]["labels"], &second["data"]["k"]), (&first["metadata"]["labels"], &json!("2")));
    assert_eq!(resource_version(&apply("2").await.expect(200)), resource_version(&second), "nothing changes any more");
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
    let spec = |expression: &str| {
        let constraints = match_constraints("apps", &["deployments"]);
        json!({"matchConstraints": constraints, "validations": [{"expression": expression}]})
    };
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
