use super::{rules, v1alpha1};
use serde_json::{Value, json};

fn fields(errors: Vec<apimachinery::status::FieldError>) -> Vec<String> {
    errors.into_iter().map(|error| error.field).collect()
}

fn binding(claim: Value) -> Value {
    json!({
        "apiVersion": super::API_VERSION, "metadata": {"name": "shop"},
        "spec": {"reference": {"export": {"path": "root:shop", "name": "shirts"}}, "permissionClaims": [claim]},
    })
}

#[test]
fn a_round_trip_through_v1alpha1_does_not_widen_a_claim() {
    for (verbs, selector) in
        [(json!(["get"]), json!({"matchLabels": {"a": "b"}})), (json!(["*"]), json!({"matchAll": true}))]
    {
        let stored = binding(json!({"resource": "secrets", "verbs": verbs, "selector": selector, "state": "Accepted"}));
        let mut object = stored.clone();
        v1alpha1::binding_from_storage(&mut object);
        assert_eq!(
            object["spec"]["permissionClaims"],
            json!([{"resource": "secrets", "all": true, "state": "Accepted"}])
        );
        v1alpha1::binding_to_storage(&mut object);
        assert_eq!(object, stored);
    }
}

#[test]
fn a_resource_selector_survives_defaulting_and_is_rejected() {
    let mut object = binding(json!({"resource": "secrets", "all": true, "resourceSelector": [{"name": "a"}]}));
    v1alpha1::binding_to_storage(&mut object);
    v1alpha1::binding_from_storage(&mut object);
    assert_eq!(fields(v1alpha1::validate_claims(&object, None)), ["spec.permissionClaims[0]"]);
}

#[test]
fn a_claim_needs_known_verbs_and_one_kind_of_selector() {
    for (verbs, selector, expected) in [
        (json!(["get"]), json!({"matchAll": true}), None),
        (json!([]), json!({"matchAll": true}), Some("verbs")),
        (json!(["escalate"]), json!({"matchAll": true}), Some("verbs")),
        (json!(["get"]), json!({}), Some("selector")),
        (json!(["get"]), json!({"matchAll": true, "matchLabels": {"a": "b"}}), Some("selector")),
        (json!(["get"]), json!({"matchLabels": {"a": "b,c"}}), Some("selector")),
    ] {
        let object = binding(json!({"resource": "secrets", "verbs": verbs, "selector": selector, "state": "Accepted"}));
        let expected = expected.map(|field| format!("spec.permissionClaims[0].{field}"));
        assert_eq!(fields(rules::validate_binding(&object, None)), Vec::from_iter(expected));
    }
}

#[test]
fn a_schema_follows_the_rules_of_crds_and_is_immutable() {
    let schema = |name: &str, schema: Value| {
        json!({"metadata": {"name": name}, "spec": {
            "group": "shop.example", "scope": "Namespaced", "names": {"plural": "shirts", "kind": "Shirt"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        }})
    };
    let valid = schema("r1.shirts.shop.example", json!({"type": "object"}));
    let untyped = schema("r1.shirts.shop.example", json!({"type": "object", "properties": {"a": {}}}));
    let errors = |new, old| fields(rules::validate_schema(new, old));
    assert!(errors(&valid, None).is_empty() && errors(&valid, Some(&valid)).is_empty());
    assert_eq!(errors(&untyped, None), ["spec.versions[0].schema.properties[a].type"]);
    assert_eq!(errors(&untyped, Some(&valid)), ["spec"]);
    let misnamed = schema("shirts.shop.example", json!({"type": "object"}));
    assert_eq!(errors(&misnamed, None), ["metadata.name"]);
}
