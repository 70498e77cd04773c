//! Tests of webhook configurations, admission policies, APIService and the dynamic resource allocation kinds.
//!
//! `assert_valid` and `errors_for` default and validate an object, and return the result or the error messages. Their
//! last argument is the stored object for an update, or `None` for a create.

use super::*;

fn rules() -> Value {
    json!([{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}])
}

fn webhook() -> Value {
    json!({
        "name": "a.example.com", "rules": rules(), "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "n", "name": "s"}},
    })
}

#[test]
fn webhooks_get_defaults() {
    for (kind, reinvocation) in
        [("MutatingWebhookConfiguration", json!("Never")), ("ValidatingWebhookConfiguration", Value::Null)]
    {
        let stored = assert_valid(kind, json!({"metadata": {"name": "w"}, "webhooks": [webhook()]}), None);
        let webhook = &stored["webhooks"][0];
        assert_eq!(webhook["reinvocationPolicy"], reinvocation);
        assert_eq!((&webhook["failurePolicy"], &webhook["timeoutSeconds"]), (&json!("Fail"), &json!(10)));
        assert_eq!((&webhook["rules"][0]["scope"], &webhook["namespaceSelector"]), (&json!("*"), &json!({})));
        assert_eq!(webhook["clientConfig"]["service"]["port"], 443);
        assert_eq!(assert_valid(kind, stored.clone(), Some(&stored)), stored);
    }
}

#[test]
fn webhook_errors_match_upstream() {
    let rule = |field: &str, value: Value| {
        let mut rules = rules();
        rules[0][field] = value;
        ("rules", rules)
    };
    for ((field, value), expected) in [
        (
            ("name", json!("a")),
            "webhooks[0].name: Invalid value: \"a\": should be a domain with at least three segments separated by dots",
        ),
        (("sideEffects", json!("")), "webhooks[0].sideEffects: Required value: must specify one of None, NoneOnDryRun"),
        (
            ("timeoutSeconds", json!(31)),
            "webhooks[0].timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 seconds",
        ),
        (
            ("clientConfig", json!({})),
            "webhooks[0].clientConfig: Required value: exactly one of url or service is required",
        ),
        (
            ("clientConfig", json!({"url": "http://example.com"})),
            "webhooks[0].clientConfig.url: Invalid value: \"http\": 'https' is the only allowed URL scheme; desired format: \
             https://host[/path]",
        ),
        (
            ("clientConfig", json!({"service": {"namespace": "n", "name": "s", "path": "x"}})),
            "webhooks[0].clientConfig.service.path: Invalid value: \"x\": must start with a '/'",
        ),
        (
            ("admissionReviewVersions", json!(["v2"])),
            "webhooks[0].admissionReviewVersions: Invalid value: [\"v2\"]: must include at least one of v1, v1beta1",
        ),
        (
            rule("operations", json!(["*", "CREATE"])),
            "webhooks[0].rules[0].operations: Invalid value: [\"*\",\"CREATE\"]: if '*' is present, must not specify other \
             operations",
        ),
        (
            rule("resources", json!(["pods/*", "pods/log"])),
            "webhooks[0].rules[0].resources[1]: Invalid value: \"pods/log\": if 'pods/*' is present, must not specify \
             pods/log",
        ),
    ] {
        let mut webhook = webhook();
        webhook[field] = value;
        let configuration = json!({"metadata": {"name": "w"}, "webhooks": [webhook]});
        assert_eq!(errors_for("ValidatingWebhookConfiguration", configuration, None), [expected]);
    }
}

#[test]
fn admission_policy_defaults_and_validation() {
    let policy = |extra_fields: Value| {
        let mut spec = json!({"matchConstraints": {"resourceRules": rules()}});
        spec.as_object_mut().unwrap().extend(extra_fields.as_object().unwrap().clone());
        json!({"metadata": {"name": "p"}, "spec": spec})
    };
    let stored =
        assert_valid("ValidatingAdmissionPolicy", policy(json!({"validations": [{"expression": "true"}]})), None);
    assert_eq!(stored["spec"]["failurePolicy"], "Fail");
    assert_eq!(stored["spec"]["matchConstraints"]["matchPolicy"], "Equivalent");
    let patch = json!({"patchType": "JSONPatch", "jsonPatch": {"expression": "[]"}});
    assert_valid("MutatingAdmissionPolicy", policy(json!({"reinvocationPolicy": "Never", "mutations": [patch]})), None);
    for (kind, object, expected) in [
        (
            "ValidatingAdmissionPolicy",
            policy(json!({})),
            "spec.validations: Required value: validations or auditAnnotations must contain at least one item",
        ),
        (
            "ValidatingAdmissionPolicy",
            policy(json!({"validations": [{"expression": "true"}], "variables": [{"name": "in", "expression": "1"}]})),
            "spec.variables[0].name: Invalid value: \"in\": name is not a valid CEL identifier",
        ),
        (
            "MutatingAdmissionPolicy",
            policy(json!({"reinvocationPolicy": "Never", "mutations": [{"patchType": "JSONPatch"}]})),
            "spec.mutations[0].jsonPatch: Required value: must be specified when patchType is JSONPatch",
        ),
        (
            "ValidatingAdmissionPolicyBinding",
            json!({"metadata": {"name": "b"}, "spec": {"policyName": "p"}}),
            "spec.validationActions: Required value: at least one validation action is required",
        ),
        (
            "MutatingAdmissionPolicyBinding",
            json!({"metadata": {"name": "b"}, "spec": {
                "policyName": "p", "paramRef": {"parameterNotFoundAction": "Deny"},
            }}),
            "spec.paramRef: Required value: one of name or selector must be specified",
        ),
    ] {
        assert_eq!(errors_for(kind, object, None).first().map(String::as_str), Some(expected), "{kind}");
    }
    let binding = json!({"metadata": {}, "spec": {"policyName": "p", "paramRef": {"name": "x"}}});
    assert_eq!(
        cells(&table_row("ValidatingAdmissionPolicyBinding", binding), &["PolicyName", "ParamRef"]),
        ["p", "*/x"]
    );
}

#[test]
fn api_service_defaults_and_validation() {
    let service = |name: &str, extra_fields: Value| {
        let mut spec =
            json!({"group": "example.com", "version": "v1", "groupPriorityMinimum": 1000, "versionPriority": 15});
        spec.as_object_mut().unwrap().extend(extra_fields.as_object().unwrap().clone());
        json!({"metadata": {"name": name, "creationTimestamp": "2026-01-01T00:00:00Z"}, "spec": spec})
    };
    let local = assert_valid("APIService", service("v1.example.com", json!({})), None);
    assert_eq!(cells(&table_row("APIService", local), &["Service", "Available"]), ["Local", "True"]);
    let reference = json!({"service": {"namespace": "n", "name": "s"}});
    let remote = assert_valid("APIService", service("v1.example.com", reference), None);
    assert_eq!(remote["spec"]["service"]["port"], 443);
    assert_eq!(cells(&table_row("APIService", remote), &["Service", "Available"]), ["n/s", "Unknown"]);
    for (object, expected) in [
        (
            service("example.com", json!({})),
            "metadata.name: Invalid value: \"example.com\": must be `spec.version+\".\"+spec.group`: \"v1.example.com\"",
        ),
        (
            service("v1.example.com", json!({"versionPriority": 0})),
            "spec.versionPriority: Invalid value: 0: must be positive and less than 1000",
        ),
        (
            service("v1.example.com", json!({"insecureSkipTLSVerify": true})),
            "spec.insecureSkipTLSVerify: Invalid value: true: local APIServices may not have insecureSkipTLSVerify",
        ),
    ] {
        assert_eq!(errors_for("APIService", object, None), [expected]);
    }
}

#[test]
fn resource_claim_and_slice_defaults_and_validation() {
    let claim = |request: Value| json!({"metadata": {"name": "c"}, "spec": {"devices": {"requests": [request]}}});
    let exactly = json!({"name": "r", "exactly": {"deviceClassName": "gpu"}});
    let stored = assert_valid("ResourceClaim", claim(exactly.clone()), None);
    let request = json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1});
    assert_eq!(stored["spec"]["devices"]["requests"][0]["exactly"], request);
    let template = json!({"metadata": {"name": "t"}, "spec": claim(exactly)});
    assert_eq!(assert_valid("ResourceClaimTemplate", template, None)["spec"]["spec"], stored["spec"]);
    assert_eq!(cells(&table_row("ResourceClaim", stored.clone()), &["State"]), ["pending"]);
    let mut reserved = stored.clone();
    reserved["status"] = json!({"allocation": {}, "reservedFor": [{"resource": "pods", "name": "p", "uid": "u"}]});
    assert_eq!(cells(&table_row("ResourceClaim", reserved), &["State"]), ["allocated,reserved"]);
    assert!(
        errors_for("ResourceClaim", with_spec(stored.clone(), "devices", json!({})), Some(&stored))[0]
            .ends_with("immutable")
    );
    for (request, expected) in [
        (
            json!({"name": "r"}),
            "spec.devices.requests[0]: Required value: exactly one of `exactly` or `firstAvailable` is required",
        ),
        (
            json!({"name": "r", "exactly": {"deviceClassName": "gpu", "allocationMode": "All", "count": 2}}),
            "spec.devices.requests[0].exactly.count: Invalid value: 2: must not be specified when allocationMode is 'All'",
        ),
    ] {
        assert_eq!(errors_for("ResourceClaim", claim(request), None), [expected]);
    }
    let pool = json!({"name": "p", "resourceSliceCount": 1});
    let slice = json!({"metadata": {"name": "s"}, "spec": {"driver": "example.com", "pool": pool, "nodeName": "n"}});
    let stored = assert_valid("ResourceSlice", slice, None);
    assert_eq!(stored["spec"]["pool"]["generation"], 0, "Go clients omit zero values");
    assert_eq!(
        cells(&table_row("ResourceSlice", stored.clone()), &["Node", "Driver", "Pool"]),
        ["n", "example.com", "p"]
    );
    assert!(
        errors_for("ResourceSlice", with_spec(stored, "allNodes", json!(true)), None)[0]
            .ends_with("multiple fields are set")
    );
}
