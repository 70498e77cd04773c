//! What expressions of policies make of one write.

use super::mutation::Mutations;
use super::policy::{Body, Policy};
use super::validation::{Validations, Verdict};
use crate::expressions::Inputs;
use apimachinery::builtin;
use cel::{Authorizer, Check, Decision};
use serde_json::{Value, json};

/// Allows everything to whom it is asked about by name.
#[derive(Debug)]
struct Trusting;

impl Authorizer for Trusting {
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

/// Gives the inputs of a write of [`pod`] to `act`.
fn with_inputs<T>(params: &Value, act: impl FnOnce(Inputs<'_>) -> T) -> T {
    let (object, namespace) = (pod(), json!({"metadata": {"name": "n", "labels": {"env": "test"}}}));
    let request = json!({
        "operation": "CREATE", "name": "web", "namespace": "n", "dryRun": false,
        "requestResource": {"group": "", "version": "v1", "resource": "pods"},
        "userInfo": {"username": "ann", "groups": ["dev"]},
    });
    let (old, authorizer) = (&Value::Null, &Trusting);
    act(Inputs { object: &object, old, request: &request, namespace: &namespace, params, authorizer })
}

fn policy<T: Body>(spec: Value) -> Policy<T> {
    let binding = json!({"metadata": {"name": "b"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    Policy::read(&json!({"metadata": {"name": "p"}, "spec": spec}), &[binding])
}

fn verdict(spec: Value) -> Verdict {
    with_inputs(&json!({"data": {"most": "1"}}), |inputs| policy::<Validations>(spec).judge(inputs))
}

fn messages(spec: Value) -> Vec<String> {
    verdict(spec).violations.into_iter().map(|violation| violation.message).collect()
}

#[test]
fn expressions_read_the_write_and_what_is_around_it() {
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
fn violations_are_told_as_the_policy_says() {
    let one = |mut validation: Value| {
        validation["expression"] = "object.metadata.name != 'web'".into();
        messages(json!({"validations": [validation]})).concat()
    };
    assert_eq!(one(json!({})), "failed expression: object.metadata.name != 'web'");
    assert_eq!(one(json!({"message": " no web "})), "no web");
    let made = json!({"messageExpression": "'not ' + object.metadata.name", "message": "no web"});
    assert_eq!(one(made), "not web");
    for useless in ["' '", "'a\\nb'", "object.metadata.nothing"] {
        assert_eq!(one(json!({"messageExpression": useless, "message": "no web"})), "no web", "{useless}");
    }
    let spec = json!({"validations": [{"expression": "true"}, {"expression": "false", "reason": "Forbidden"}]});
    let verdict = verdict(spec);
    let violation = &verdict.violations[0];
    assert_eq!((violation.index, violation.reason.as_deref()), (1, Some("Forbidden")));
}

#[test]
fn variables_are_made_of_those_before_them() {
    let chain = |length: usize| {
        let mut variables = vec![json!({"name": "v0", "expression": "1"})];
        variables.extend(
            (1..length).map(|at| json!({"name": format!("v{at}"), "expression": format!("variables.v{} + 1", at - 1)})),
        );
        variables
    };
    let last = json!([{"expression": "variables.v4999 == 5000"}]);
    assert_eq!(messages(json!({"variables": chain(5000), "validations": last})), [""; 0], "however many there are");

    let variables = json!([
        {"name": "broken", "expression": "object.spec.nothing"},
        {"name": "same", "expression": "1"},
        {"name": "same", "expression": "variables.same + 1"},
    ]);
    let of = |expression: &str| {
        messages(json!({"variables": variables, "validations": [{"expression": expression}]})).concat()
    };
    assert_eq!(of("variables.same == 2"), "");
    assert_eq!(of("true || variables.broken == 1"), "", "nobody needs it");
    let why = "composited variable \"broken\" fails to evaluate: no such key: nothing";
    assert_eq!(of("variables.broken == 1"), format!("expression 'variables.broken == 1' resulted in error: {why}"));
}

#[test]
fn failures_count_only_where_the_policy_is_strict() {
    let spec = |failure: &str, expression: &str| json!({"failurePolicy": failure, "validations": [{"expression": expression}, {"expression": "false"}]});
    let failing = "object.spec.nothing == 1";
    let why = format!("expression '{failing}' resulted in error: no such key: nothing");
    assert_eq!(messages(spec("Fail", failing)), [why.as_str(), "failed expression: false"]);
    assert_eq!(messages(spec("Ignore", failing)), ["failed expression: false"]);
    assert!(messages(spec("Fail", "1 +"))[0].starts_with("compilation error: compilation failed: ERROR: <input>:1:"));

    let dear = "[1, 2, 3].all(x, authorizer.requestResource.check('get').allowed())";
    let validations: Vec<Value> = (0..20).map(|_| json!({"expression": dear})).collect();
    let told = messages(json!({"validations": validations}));
    let end = "validation failed due to running out of cost budget, no further validation rules will be run";
    assert_eq!(told, [end]);
}

#[test]
fn conditions_decide_whether_a_policy_is_asked() {
    let of = |failure: &str, conditions: &[&str]| {
        let conditions: Vec<Value> = conditions.iter().map(|expression| json!({"expression": expression})).collect();
        let validations = json!([{"expression": "false", "message": "asked"}]);
        messages(json!({"failurePolicy": failure, "matchConditions": conditions, "validations": validations})).concat()
    };
    let failing = "object.nothing == 1";
    assert_eq!(of("Fail", &["true", "request.name == 'web'"]), "asked");
    assert_eq!(of("Fail", &["true", "false"]), "");
    assert_eq!(of("Fail", &[failing, "false"]), "", "the one that is not met decides");
    assert_eq!(of("Fail", &[failing]), format!("expression '{failing}' resulted in error: no such key: nothing"));
    assert_eq!(of("Ignore", &[failing]), "");
}

#[test]
fn annotations_are_worked_out() {
    let annotate = |failure: &str, expression: &str| {
        verdict(json!({
            "failurePolicy": failure,
            "auditAnnotations": [{"key": "k", "valueExpression": expression}],
        }))
    };
    assert_eq!(annotate("Fail", "' of ' + object.metadata.name").annotations, [("k".into(), "of web".into())]);
    for nothing in ["null", "' '"] {
        assert_eq!(annotate("Fail", nothing), Verdict::default(), "{nothing}");
    }
    assert_eq!(annotate("Ignore", "string(object.nothing)"), Verdict::default());
    assert_eq!(annotate("Fail", "string(object.nothing)").errors.len(), 1);
}

/// What the first mutation of a policy makes of [`pod`].
fn mutated(type_: &str, expression: &str) -> Result<Value, String> {
    let field = if type_ == "JSONPatch" { "jsonPatch" } else { "applyConfiguration" };
    let mut mutation = json!({"patchType": type_});
    mutation[field] = json!({"expression": expression});
    let policy = policy::<Mutations>(json!({"mutations": [mutation]}));
    let kind = builtin::all().iter().find(|kind| kind.names.plural == "pods").unwrap();
    with_inputs(&Value::Null, |inputs| policy.take(&policy.body.steps[0], inputs, &kind.schema))
}

#[test]
fn configurations_are_put_over_the_object() {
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
fn patches_are_done_step_by_step() {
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
    assert_eq!(patch(tested), Ok(pod()), "it is not meant for this object");
    assert!(
        patch("[JSONPatch{op: 'remove', path: '/status'}]").unwrap_err().starts_with("JSON Patch: remove operation")
    );
    assert!(patch("[JSONPatch{op: 'replace', path: '', value: 1}]").is_err());
    let wrong = patch("[1]").unwrap_err();
    assert_eq!(wrong, "compilation error: must evaluate to list(JSONPatch) but got list(int)");
}
