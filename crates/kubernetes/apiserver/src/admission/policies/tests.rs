//! Tests the evaluation of validating and mutating policies.

use super::mutation::Mutations;
use super::policy::{Policy, PolicyBody};
use super::validation::{PolicyResult, Validations};
use crate::expressions::Inputs;
use apimachinery::builtin;
use cel::{Authorizer, Check, Decision};
use serde_json::{Value, json};

/// Allows any check for a ServiceAccount, and any check on the Pod `web`.
#[derive(Debug)]
struct StubAuthorizer;

impl Authorizer for StubAuthorizer {
    fn authorize(&self, check: &Check) -> Decision {
        let allowed = check.service_account.is_some() || (check.resource == "pods" && check.name == "web");
        Decision { allowed, ..Decision::default() }
    }
}

fn pod() -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "web", "labels": {"app": "web"}},
        "spec": {"containers": [{"name": "a", "image": "a:1", "args": ["x"]}]},
    })
}

/// Calls `run` with the inputs of a request that creates [`pod`].
fn with_inputs<T>(params: &Value, run: impl FnOnce(Inputs<'_>) -> T) -> T {
    let (object, namespace) = (pod(), json!({"metadata": {"name": "n", "labels": {"env": "test"}}}));
    let request = json!({
        "operation": "CREATE", "name": "web", "namespace": "n", "dryRun": false,
        "requestResource": {"group": "", "version": "v1", "resource": "pods"},
        "userInfo": {"username": "ann", "groups": ["dev"]},
    });
    let (old, authorizer) = (&Value::Null, &StubAuthorizer);
    run(Inputs { object: &object, old, request: &request, namespace: &namespace, params, authorizer })
}

fn policy<T: PolicyBody>(spec: Value) -> Policy<T> {
    let binding = json!({"metadata": {"name": "b"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    Policy::compile(&json!({"metadata": {"name": "p"}, "spec": spec}), &[&binding])
}

fn evaluate_policy(spec: Value) -> PolicyResult {
    with_inputs(&json!({"data": {"most": "1"}}), |inputs| policy::<Validations>(spec).evaluate(inputs))
}

fn violation_messages(spec: Value) -> Vec<String> {
    evaluate_policy(spec).violations.into_iter().map(|violation| violation.message).collect()
}

#[test]
fn expressions_can_read_all_admission_variables() {
    for expression in [
        "object.metadata.name == 'web' && oldObject == null",
        "request.operation == 'CREATE' && request.userInfo.username == 'ann' && 'dev' in request.userInfo.groups",
        "!has(request.subResource) && request.requestResource.resource == 'pods'",
        "namespaceObject.metadata.labels['env'] == 'test'",
        "int(params.data.most) == 1",
        "authorizer.group('').resource('pods').name('web').check('get').allowed()",
        "!authorizer.group('').resource('secrets').check('get').allowed()",
        "authorizer.requestResource.check('delete').allowed()",
        "authorizer.serviceAccount('n', 'bot').path('/x').check('get').allowed()",
    ] {
        let spec = json!({"paramKind": {}, "validations": [{"expression": expression}]});
        assert_eq!(violation_messages(spec), [""; 0], "{expression}");
    }
}

#[test]
fn violations_use_the_policy_message_and_reason() {
    let message_for = |mut validation: Value| {
        validation["expression"] = "object.metadata.name != 'web'".into();
        violation_messages(json!({"validations": [validation]})).concat()
    };
    assert_eq!(message_for(json!({})), "failed expression: object.metadata.name != 'web'");
    assert_eq!(message_for(json!({"message": " no web "})), "no web");
    let result = json!({"messageExpression": "'not ' + object.metadata.name", "message": "no web"});
    assert_eq!(message_for(result), "not web");
    for unusable in ["' '", "'a\\nb'", "object.metadata.nothing"] {
        assert_eq!(message_for(json!({"messageExpression": unusable, "message": "no web"})), "no web", "{unusable}");
    }
    let spec = json!({"validations": [{"expression": "true"}, {"expression": "false", "reason": "Forbidden"}]});
    let outcome = evaluate_policy(spec);
    let violation = &outcome.violations[0];
    assert_eq!((violation.index, violation.reason.as_deref()), (1, Some("Forbidden")));
}

#[test]
fn variables_can_read_earlier_variables() {
    let variable_chain =
        |length: usize| {
            let mut variables = vec![json!({"name": "v0", "expression": "1"})];
            variables.extend((1..length).map(
                |index| json!({"name": format!("v{index}"), "expression": format!("variables.v{} + 1", index - 1)}),
            ));
            variables
        };
    let validations = json!([{"expression": "variables.v4999 == 5000"}]);
    assert_eq!(
        violation_messages(json!({"variables": variable_chain(5000), "validations": validations})),
        [""; 0],
        "a long chain must not overflow the stack"
    );

    let variables = json!([
        {"name": "broken", "expression": "object.spec.nothing"},
        {"name": "same", "expression": "1"},
        {"name": "same", "expression": "variables.same + 1"},
    ]);
    let evaluate = |expression: &str| {
        violation_messages(json!({"variables": variables, "validations": [{"expression": expression}]})).concat()
    };
    assert_eq!(evaluate("variables.same == 2"), "");
    assert_eq!(evaluate("true || variables.broken == 1"), "", "the failing variable does not affect the result");
    let message = "composited variable \"broken\" fails to evaluate: no such key: nothing";
    assert_eq!(
        evaluate("variables.broken == 1"),
        format!("expression 'variables.broken == 1' resulted in error: {message}")
    );
}

#[test]
fn evaluation_errors_follow_the_failure_policy() {
    let spec = |failure_policy: &str, expression: &str| {
        let validations = json!([{"expression": expression}, {"expression": "false"}]);
        json!({"failurePolicy": failure_policy, "validations": validations})
    };
    let failing = "object.spec.nothing == 1";
    let message = format!("expression '{failing}' resulted in error: no such key: nothing");
    assert_eq!(violation_messages(spec("Fail", failing)), [message.as_str(), "failed expression: false"]);
    assert_eq!(violation_messages(spec("Ignore", failing)), ["failed expression: false"]);
    assert!(
        violation_messages(spec("Fail", "1 +"))[0]
            .starts_with("compilation error: compilation failed: ERROR: <input>:1:")
    );

    let expensive = "[1, 2, 3].all(x, authorizer.requestResource.check('get').allowed())";
    let validations: Vec<Value> = (0..20).map(|_| json!({"expression": expensive})).collect();
    let messages = violation_messages(json!({"validations": validations}));
    let budget_error = "validation failed due to running out of cost budget, no further validation rules will be run";
    assert_eq!(messages, [budget_error]);
}

#[test]
fn match_conditions_decide_whether_a_policy_runs() {
    let evaluate = |failure_policy: &str, conditions: &[&str]| {
        let conditions: Vec<Value> = conditions.iter().map(|expression| json!({"expression": expression})).collect();
        let validations = json!([{"expression": "false", "message": "evaluated"}]);
        violation_messages(
            json!({"failurePolicy": failure_policy, "matchConditions": conditions, "validations": validations}),
        )
        .concat()
    };
    let failing = "object.nothing == 1";
    assert_eq!(evaluate("Fail", &["true", "request.name == 'web'"]), "evaluated");
    assert_eq!(evaluate("Fail", &["true", "false"]), "");
    assert_eq!(evaluate("Fail", &[failing, "false"]), "", "a false condition takes precedence over an error");
    assert_eq!(evaluate("Fail", &[failing]), format!("expression '{failing}' resulted in error: no such key: nothing"));
    assert_eq!(evaluate("Ignore", &[failing]), "");
}

#[test]
fn audit_annotations_are_evaluated() {
    let annotate = |failure_policy: &str, expression: &str| {
        evaluate_policy(json!({
            "failurePolicy": failure_policy,
            "auditAnnotations": [{"key": "k", "valueExpression": expression}],
        }))
    };
    assert_eq!(annotate("Fail", "' of ' + object.metadata.name").annotations, [("k".into(), "of web".into())]);
    for empty_value in ["null", "' '"] {
        assert_eq!(annotate("Fail", empty_value), PolicyResult::default(), "{empty_value}");
    }
    assert_eq!(annotate("Ignore", "string(object.nothing)"), PolicyResult::default());
    assert_eq!(annotate("Fail", "string(object.nothing)").errors.len(), 1);
}

/// Applies a single mutation to [`pod`].
fn mutate_pod(patch_type: &str, expression: &str) -> Result<Value, String> {
    let field = if patch_type == "JSONPatch" { "jsonPatch" } else { "applyConfiguration" };
    let mut mutation = json!({"patchType": patch_type});
    mutation[field] = json!({"expression": expression});
    let policy = policy::<Mutations>(json!({"mutations": [mutation]}));
    let kind = builtin::all().iter().find(|kind| kind.names.plural == "pods").unwrap();
    with_inputs(&Value::Null, |inputs| policy.apply(&policy.body.mutations[0], inputs, &kind.schema))
}

#[test]
fn apply_configurations_are_merged_into_the_object() {
    let configure = |expression: &str| mutate_pod("ApplyConfiguration", expression);
    let object = configure(
        "Object{metadata: Object.metadata{labels: {'env': 'test'}}, spec: Object.spec{containers: \
         [Object.spec.containers{name: 'a', image: 'b:1'}, Object.spec.containers{name: 'side'}]}}",
    )
    .unwrap();
    assert_eq!(object["metadata"], json!({"name": "web", "labels": {"app": "web", "env": "test"}}));
    let containers = json!([{"name": "a", "image": "b:1", "args": ["x"]}, {"name": "side"}]);
    assert_eq!(object["spec"]["containers"], containers);
    let atomic_list_result =
        configure("Object{spec: Object.spec{containers: [Object.spec.containers{name: 'a', args: ['y']}]}}");
    let message = "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: \
               .spec.containers[0].args";
    assert_eq!(atomic_list_result, Err(message.into()));
    let message = "error applying patch: failed to convert patch object to typed object: .spec.nothing: field not \
               declared in schema";
    assert_eq!(configure("Object{spec: Object.spec{nothing: 1}}"), Err(message.into()));
}

#[test]
fn json_patch_operations_are_applied_in_order() {
    let patch = |expression: &str| mutate_pod("JSONPatch", expression);
    let object = patch(
        "[JSONPatch{op: 'test', path: '/metadata/name', value: 'web'}, JSONPatch{op: 'add', path: '/metadata/labels/' + \
         jsonpatch.escapeKey('example.com/env'), value: 'test'}, JSONPatch{op: 'add', path: '/spec/containers/-', \
         value: Object.spec.containers{name: 'side'}}]",
    )
    .unwrap();
    assert_eq!(object["metadata"]["labels"], json!({"app": "web", "example.com/env": "test"}));
    assert_eq!(object["spec"]["containers"][1], json!({"name": "side"}));
    let failing_test =
        "[JSONPatch{op: 'test', path: '/metadata/name', value: 'db'}, JSONPatch{op: 'remove', path: '/spec'}]";
    assert_eq!(patch(failing_test), Ok(pod()), "a failed test operation leaves the object unchanged");
    assert!(
        patch("[JSONPatch{op: 'remove', path: '/status'}]").unwrap_err().starts_with("JSON Patch: remove operation")
    );
    assert_eq!(
        patch("[JSONPatch{op: 'replace', path: '', value: 1}]").unwrap_err(),
        "JSON Patch: the result is not an object"
    );
    let error = patch("[1]").unwrap_err();
    assert_eq!(error, "compilation error: must evaluate to list(JSONPatch) but got list(int)");
}
