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
    Policy::read(&json!({"metadata": {"name": "p"}, "spec": spec}), &[binding])
}

fn outcome(spec: Value) -> PolicyResult {
    with_inputs(&json!({"data": {"most": "1"}}), |inputs| policy::<Validations>(spec).evaluate(inputs))
}

fn messages(spec: Value) -> Vec<String> {
    outcome(spec).violations.into_iter().map(|violation| violation.message).collect()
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
        assert_eq!(messages(spec), [""; 0], "{expression}");
    }
}

#[test]
fn violations_use_the_policy_message_and_reason() {
    let one = |mut validation: Value| {
        validation["expression"] = "object.metadata.name != 'web'".into();
        messages(json!({"validations": [validation]})).concat()
    };
    assert_eq!(one(json!({})), "failed expression: object.metadata.name != 'web'");
    assert_eq!(one(json!({"message": " no web "})), "no web");
    let result = json!({"messageExpression": "'not ' + object.metadata.name", "message": "no web"});
    assert_eq!(one(result), "not web");
    for unusable in ["' '", "'a\\nb'", "object.metadata.nothing"] {
        assert_eq!(one(json!({"messageExpression": unusable, "message": "no web"})), "no web", "{unusable}");
    }
    let spec = json!({"validations": [{"expression": "true"}, {"expression": "false", "reason": "Forbidden"}]});
    let outcome = outcome(spec);
    let violation = &outcome.violations[0];
    assert_eq!((violation.index, violation.reason.as_deref()), (1, Some("Forbidden")));
}

#[test]
fn variables_can_read_earlier_variables() {
    let chain = |length: usize| {
        let mut variables = vec![json!({"name": "v0", "expression": "1"})];
        variables.extend(
            (1..length).map(|at| json!({"name": format!("v{at}"), "expression": format!("variables.v{} + 1", at - 1)})),
        );
        variables
    };
    let last = json!([{"expression": "variables.v4999 == 5000"}]);
    assert_eq!(
        messages(json!({"variables": chain(5000), "validations": last})),
        [""; 0],
        "a long chain must not overflow the stack"
    );

    let variables = json!([
        {"name": "broken", "expression": "object.spec.nothing"},
        {"name": "same", "expression": "1"},
        {"name": "same", "expression": "variables.same + 1"},
    ]);
    let evaluate = |expression: &str| {
        messages(json!({"variables": variables, "validations": [{"expression": expression}]})).concat()
    };
    assert_eq!(evaluate("variables.same == 2"), "");
    assert_eq!(evaluate("true || variables.broken == 1"), "", "the failing variable does not affect the result");
    let why = "composited variable \"broken\" fails to evaluate: no such key: nothing";
    assert_eq!(
        evaluate("variables.broken == 1"),
        format!("expression 'variables.broken == 1' resulted in error: {why}")
    );
}

#[test]
fn evaluation_errors_follow_the_failure_policy() {
    let spec = |failure: &str, expression: &str| json!({"failurePolicy": failure, "validations": [{"expression": expression}, {"expression": "false"}]});
    let failing = "object.spec.nothing == 1";
    let why = format!("expression '{failing}' resulted in error: no such key: nothing");
    assert_eq!(messages(spec("Fail", failing)), [why.as_str(), "failed expression: false"]);
    assert_eq!(messages(spec("Ignore", failing)), ["failed expression: false"]);
    assert!(messages(spec("Fail", "1 +"))[0].starts_with("compilation error: compilation failed: ERROR: <input>:1:"));

    let expensive = "[1, 2, 3].all(x, authorizer.requestResource.check('get').allowed())";
    let validations: Vec<Value> = (0..20).map(|_| json!({"expression": expensive})).collect();
    let messages = messages(json!({"validations": validations}));
    let end = "validation failed due to running out of cost budget, no further validation rules will be run";
    assert_eq!(messages, [end]);
}

#[test]
fn match_conditions_decide_whether_a_policy_runs() {
    let evaluate = |failure: &str, conditions: &[&str]| {
        let conditions: Vec<Value> = conditions.iter().map(|expression| json!({"expression": expression})).collect();
        let validations = json!([{"expression": "false", "message": "evaluated"}]);
        messages(json!({"failurePolicy": failure, "matchConditions": conditions, "validations": validations})).concat()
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
    let annotate = |failure: &str, expression: &str| {
        outcome(json!({
            "failurePolicy": failure,
            "auditAnnotations": [{"key": "k", "valueExpression": expression}],
        }))
    };
    assert_eq!(annotate("Fail", "' of ' + object.metadata.name").annotations, [("k".into(), "of web".into())]);
    for nothing in ["null", "' '"] {
        assert_eq!(annotate("Fail", nothing), PolicyResult::default(), "{nothing}");
    }
    assert_eq!(annotate("Ignore", "string(object.nothing)"), PolicyResult::default());
    assert_eq!(annotate("Fail", "string(object.nothing)").errors.len(), 1);
}

/// Applies a single mutation to [`pod`].
fn mutated(type_: &str, expression: &str) -> Result<Value, String> {
    let field = if type_ == "JSONPatch" { "jsonPatch" } else { "applyConfiguration" };
    let mut mutation = json!({"patchType": type_});
    mutation[field] = json!({"expression": expression});
    let policy = policy::<Mutations>(json!({"mutations": [mutation]}));
    let kind = builtin::all().iter().find(|kind| kind.names.plural == "pods").unwrap();
    with_inputs(&Value::Null, |inputs| policy.apply(&policy.body.mutations[0], inputs, &kind.schema))
}

#[test]
fn apply_configurations_are_merged_into_the_object() {
    let configure = |expression: &str| mutated("ApplyConfiguration", expression);
    let object = configure(
        "Object{metadata: Object.metadata{labels: {'env': 'test'}}, spec: Object.spec{containers: \
         [Object.spec.containers{name: 'a', image: 'b:1'}, Object.spec.containers{name: 'side'}]}}",
    )
    .unwrap();
    assert_eq!(object["metadata"], json!({"name": "web", "labels": {"app": "web", "env": "test"}}));
    let containers = json!([{"name": "a", "image": "b:1", "args": ["x"]}, {"name": "side"}]);
    assert_eq!(object["spec"]["containers"], containers);
    let whole = configure("Object{spec: Object.spec{containers: [Object.spec.containers{name: 'a', args: ['y']}]}}");
    let why = "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: \
               .spec.containers[0].args";
    assert_eq!(whole, Err(why.into()));
    let why = "error applying patch: failed to convert patch object to typed object: .spec.nothing: field not \
               declared in schema";
    assert_eq!(configure("Object{spec: Object.spec{nothing: 1}}"), Err(why.into()));
}

#[test]
fn json_patch_operations_are_applied_in_order() {
    let patch = |expression: &str| mutated("JSONPatch", expression);
    let object = patch(
        "[JSONPatch{op: 'test', path: '/metadata/name', value: 'web'}, JSONPatch{op: 'add', path: '/metadata/labels/' + \
         jsonpatch.escapeKey('example.com/env'), value: 'test'}, JSONPatch{op: 'add', path: '/spec/containers/-', \
         value: Object.spec.containers{name: 'side'}}]",
    )
    .unwrap();
    assert_eq!(object["metadata"]["labels"], json!({"app": "web", "example.com/env": "test"}));
    assert_eq!(object["spec"]["containers"][1], json!({"name": "side"}));
    let tested = "[JSONPatch{op: 'test', path: '/metadata/name', value: 'db'}, JSONPatch{op: 'remove', path: '/spec'}]";
    assert_eq!(patch(tested), Ok(pod()), "a failed test operation leaves the object unchanged");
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
