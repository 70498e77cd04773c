//! Tests the compilation and evaluation of CRD validation rules.

use super::*;
use apimachinery::schema::Schema;
use serde_json::{Value, json};
use std::sync::Arc;

fn schema() -> Value {
    json!({
        "type": "object",
        "x-kubernetes-validations": [{"rule": "self.metadata.name != 'never'", "message": "not that name"}],
        "properties": {"spec": {
            "type": "object",
            "x-kubernetes-validations": [
                {"rule": "self.min <= self.max", "messageExpression": "'min ' + string(self.min) + ' is too much'",
                 "fieldPath": ".min"},
                {"rule": "self.max >= oldSelf.max", "message": "it only grows", "reason": "FieldValueForbidden"},
            ],
            "properties": {
                "min": {"type": "integer"}, "max": {"type": "integer"},
                "name": {"type": "string", "maxLength": 20, "x-kubernetes-validations": [
                    {"rule": "self.startsWith('a')"}, {"rule": "!oldSelf.hasValue()", "optionalOldSelf": true, "message": "once"},
                ]},
                "ports": {
                    "type": "array", "maxItems": 10, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["port"],
                    "items": {
                        "type": "object", "required": ["port"],
                        "properties": {"port": {"type": "integer"}, "protocol": {"type": "string", "maxLength": 5}},
                        "x-kubernetes-validations": [{"rule": "self.protocol == oldSelf.protocol", "message": "protocols stay"}],
                    },
                },
            },
        }},
    })
}

fn validate(new: Value, old: Option<Value>) -> Vec<String> {
    let object = |spec: Value| json!({"metadata": {"name": "x"}, "spec": spec});
    let rules = SchemaRules::new(&Arc::new(Schema::from_props(&schema())));
    rules.check(&object(new), old.map(object).as_ref()).iter().map(ToString::to_string).collect()
}

#[test]
fn errors_are_reported_at_the_path_of_the_rule() {
    assert_eq!(validate(json!({"min": 1, "max": 2, "name": "abc"}), None), [""; 0]);
    assert_eq!(validate(json!({"min": 3, "max": 2}), None), ["spec.min: Invalid value: \"object\": min 3 is too much"]);
    assert_eq!(
        validate(json!({"min": 1, "max": 2, "name": "b"}), None),
        ["spec.name: Invalid value: \"string\": failed rule: self.startsWith('a')"]
    );
    let rules = SchemaRules::new(&Arc::new(Schema::from_props(&schema())));
    let errors = rules.check(&json!({"metadata": {"name": "never"}}), None);
    assert_eq!(errors[0].to_string(), "<nil>: Invalid value: \"object\": not that name");
}

#[test]
fn transition_rules_read_old_self() {
    let old = || Some(json!({"min": 1, "max": 5, "name": "a", "ports": [{"port": 1, "protocol": "TCP"}]}));
    assert_eq!(validate(json!({"min": 1, "max": 4}), old()), ["spec: Forbidden: it only grows"]);
    assert_eq!(
        validate(json!({"min": 1, "max": 5, "name": "ab"}), old()),
        ["spec.name: Invalid value: \"string\": once"]
    );
    let ports = json!([{"port": 2, "protocol": "UDP"}, {"port": 1, "protocol": "UDP"}]);
    assert_eq!(
        validate(json!({"min": 1, "max": 5, "ports": ports}), old()),
        ["spec.ports[1]: Invalid value: \"object\": protocols stay"],
        "items are correlated by their keys"
    );
}

/// A rule that is added later does not reject values that have not changed.
#[test]
fn rules_skip_unchanged_values() {
    let short_string =
        json!({"type": "string", "maxLength": 9, "x-kubernetes-validations": [{"rule": "self.size() < 3"}]});
    let list = |type_: Option<&str>| {
        let mut list = json!({"type": "array", "maxItems": 9, "items": short_string});
        if let Some(type_) = type_ {
            list["x-kubernetes-list-type"] = type_.into();
        }
        list
    };
    let schema = json!({"type": "object", "properties": {
        "one": short_string, "maybe": short_string, "number": short_string,
        "plain": list(None), "whole": list(Some("atomic")),
        "keyed": {
            "type": "array", "maxItems": 9, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
            "items": {"type": "object", "properties": {"k": {"type": "string"}, "v": short_string}},
        },
    }});
    let rules = SchemaRules::new(&Arc::new(Schema::from_props(&schema)));
    let old = json!({
        "one": "long", "number": 1, "plain": ["long", "b"], "whole": ["long", "b"],
        "keyed": [{"k": "a", "v": "long"}, {"k": "b", "v": "long"}],
    });
    for (field, value, rejected) in [
        ("other", json!(1), None),
        ("maybe", json!(null), None),
        ("one", json!("longer"), Some("one")),
        ("plain", json!(["long", "c"]), Some("plain[0]")),
        ("plain", json!(["c", "long"]), Some("plain[1]")),
        ("whole", json!(["long", "c"]), Some("whole[0]")),
        ("keyed", json!([{"k": "b", "v": "long"}, {"k": "c", "v": "long"}]), Some("keyed[1].v")),
    ] {
        let mut new = old.clone();
        new[field] = value;
        let fields: Vec<String> = rules.check(&new, Some(&old)).into_iter().map(|error| error.field).collect();
        assert_eq!(fields, rejected.into_iter().collect::<Vec<_>>(), "{new}");
    }
}

#[test]
fn invalid_rules_are_rejected_in_a_crd() {
    let errors_for = |rule: Value| {
        let mut schema = schema();
        schema["properties"]["spec"]["x-kubernetes-validations"] = json!([rule]);
        let definition = json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}});
        check_crd_rules(&definition, None).iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(errors_for(json!({"rule": "self.min > 0"})), [""; 0]);
    for (rule, expected) in [
        (json!({"rule": "self.nothing > 0"}), "undefined field 'nothing'"),
        (json!({"rule": "self.min"}), "cel expression must evaluate to a bool"),
        (json!({"rule": "self.min >"}), "Syntax error"),
        (
            json!({"rule": "true", "messageExpression": "1"}),
            "messageExpression: Invalid value: \"1\": messageExpression must evaluate to a string",
        ),
        (json!({"rule": " "}), "rule: Required value: rule is not specified"),
        (json!({"rule": "true", "message": "a\nb"}), "message: Invalid value: \"a\\nb\": must not contain line breaks"),
        (json!({"rule": "true", "message": " "}), "message: Invalid value: \" \": must be non-empty if specified"),
        (
            json!({"rule": "true\n&& true"}),
            "message: Required value: message must be specified if rule contains line breaks",
        ),
        (json!({"rule": "true", "reason": "No"}), "reason: Unsupported value: \"No\": supported values: \"FieldValue"),
        (json!({"rule": "true", "fieldPath": ".no"}), "fieldPath: Invalid value: \".no\": must be a valid path"),
        (
            json!({"rule": "true", "optionalOldSelf": true}),
            "optionalOldSelf: Invalid value: true: may not be set if oldSelf is not used in rule",
        ),
    ] {
        let errors = errors_for(rule);
        let path = "spec.versions[0].schema.openAPIV3Schema.properties[spec].x-kubernetes-validations[0]";
        assert!(errors.len() == 1 && errors[0].starts_with(path) && errors[0].contains(expected), "{errors:?}");
    }
    let mut large = schema();
    large["properties"]["spec"] = json!({
        "type": "object", "properties": {"a": {"type": "array", "items": {"type": "string"}}},
        "x-kubernetes-validations": [{"rule": "self.a.all(x, self.a.all(y, x != y || x.contains(y)))"}],
    });
    let definition = json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": large}}]}});
    let reported = check_crd_rules(&definition, None)[0].to_string();
    assert!(
        reported.contains("x-kubernetes-validations[0].rule: Forbidden: estimated rule cost exceeds budget"),
        "{reported}"
    );
}

#[test]
fn estimated_cost_scales_with_cardinality() {
    let errors_for = |max: Option<u64>, rules: usize| {
        let rule = json!({"rule": "self > 0"});
        let items = json!({"type": "integer", "x-kubernetes-validations": vec![rule; rules]});
        let mut list = json!({"type": "array", "items": items});
        if let Some(max) = max {
            list["maxItems"] = max.into();
        }
        let schema = json!({"type": "object", "properties": {"a": list}});
        let definition = json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}});
        check_crd_rules(&definition, None).iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    assert_eq!(errors_for(Some(1000), 1000), [""; 0], "many cheap rules are allowed");
    assert_eq!(errors_for(None, 1), [""; 0]);
    let errors = errors_for(None, 100);
    let schema = "spec.versions[0].schema.openAPIV3Schema";
    let contributor_message =
        "Forbidden: contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
    assert_eq!(
        errors[0],
        format!("{schema}.properties[a].items.x-kubernetes-validations[0].rule: {contributor_message}")
    );
    let total_message =
        "Forbidden: x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema exceeds budget";
    assert!(
        errors.len() == 5 && errors[4].starts_with(&format!("{schema}: {total_message} by factor of ")),
        "{errors:?}"
    );
}

/// Old and new list items can be correlated only if the list has keys.
#[test]
fn old_self_is_rejected_in_lists_without_keys() {
    let errors_for = |list_fields: Value| {
        let rule = json!([{"rule": "self == oldSelf"}]);
        let field = json!({"type": "string", "maxLength": 5, "x-kubernetes-validations": rule});
        let items = json!({"type": "object", "required": ["k"], "properties": {"k": field}});
        let mut list = json!({"type": "array", "maxItems": 5, "items": items});
        list.as_object_mut().unwrap().extend(list_fields.as_object().unwrap().clone());
        let schema = json!({"type": "object", "properties": {"a": list}});
        let definition = json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}});
        assert_eq!(check_crd_rules(&definition, Some(&definition)), [], "errors that the old CRD had are ignored");
        check_crd_rules(&definition, None).iter().map(ToString::to_string).collect::<Vec<_>>()
    };
    let keyed = json!({"x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"]});
    assert_eq!(errors_for(keyed), [""; 0]);
    let message =
        "Invalid value: \"self == oldSelf\": oldSelf cannot be used on the uncorrelatable portion of the schema within";
    let path = "spec.versions[0].schema.openAPIV3Schema.properties[a]";
    assert_eq!(
        errors_for(json!({})),
        [format!("{path}.items.properties[k].x-kubernetes-validations[0].rule: {message} {path}")]
    );
}

#[test]
fn error_messages_match_kubernetes() {
    let errors_for = |rule: Value| {
        let fields = json!({"a": {"type": "integer"}});
        let schema = json!({"type": "object", "properties": fields, "x-kubernetes-validations": [rule]});
        let schema = json!({"type": "object", "properties": {"spec": schema}});
        let rules = SchemaRules::new(&Arc::new(Schema::from_props(&schema)));
        rules.check(&json!({"spec": {"a": 0}}), None)[0].to_string()
    };
    for (rule, expected) in [
        (
            json!({"rule": "1 / self.a > 1"}),
            "Invalid value: \"object\": division by zero evaluating rule: 1 / self.a > 1",
        ),
        (
            json!({"rule": "1 / self.a > 1", "message": "not zero", "reason": "FieldValueForbidden"}),
            "Invalid value: \"object\": division by zero evaluating rule: not zero",
        ),
        (json!({"rule": "false", "message": "no", "reason": "FieldValueDuplicate"}), "Duplicate value: \"object\""),
        (json!({"rule": "false", "message": "no", "reason": "FieldValueRequired"}), "Required value: no"),
    ] {
        assert_eq!(errors_for(rule), format!("spec: {expected}"));
    }
}

#[test]
fn an_exhausted_budget_or_call_limit_is_reported_once() {
    let rule = json!({"rule": "self.l.all(x, !self.s.contains('bb'))"});
    let fields = json!({"s": {"type": "string"}, "l": {"type": "array", "items": {"type": "integer"}}});
    let schema = json!({"type": "object", "properties": fields, "x-kubernetes-validations": vec![rule; 30]});
    let rules = SchemaRules::new(&Arc::new(Schema::from_props(&schema)));
    // Each item costs about a tenth of the limit of one call, and a hundredth of the budget.
    for (item_count, expected) in [
        (5, "running out of cost budget"),
        (200, "due to call cost exceeds limit for rule: self.l.all(x, !self.s.contains('bb'))"),
    ] {
        let reported = rules.check(&json!({"s": "a".repeat(1 << 20), "l": vec![0; item_count]}), None);
        assert!(reported.len() == 1 && reported[0].detail.contains(expected), "{reported:?}");
    }
}

#[test]
fn the_message_of_a_rule_does_not_stop_the_later_rules() {
    let message = "validation failed due to running out of cost budget, no further validation rules will be run";
    let rule = json!({"rule": "false", "message": message});
    let schema = json!({"type": "object", "x-kubernetes-validations": vec![rule; 2]});
    let rules = SchemaRules::new(&Arc::new(Schema::from_props(&schema)));
    assert_eq!(rules.check(&json!({}), None).len(), 2);
}

/// Each list has the largest `maxItems` with which kube-apiserver 1.34.3 accepts the rule on its items.
#[test]
fn rules_at_the_limit_of_kube_apiserver_are_accepted() {
    let errors_for = |mut items: Value, rule: &str, max_items: u64| {
        items["x-kubernetes-validations"] = json!([{"rule": rule}]);
        let list = json!({"type": "array", "maxItems": max_items, "items": items});
        let schema = json!({"type": "object", "properties": {"a": list}});
        check_crd_rules(&json!({"spec": {"versions": [{"schema": {"openAPIV3Schema": schema}}]}}), None)
    };
    let (text, int_or_string) = (json!({"type": "string"}), json!({"x-kubernetes-int-or-string": true}));
    let nested = json!({"type": "object", "properties": {"text": text}});
    let object = json!({"type": "object", "properties": {"text": text, "nested": nested}});
    for (items, rule, max_items) in [
        (&text, "isURL(self)", 5_000_000),
        (&text, "matches(self, '^a+$')", 5_000_000),
        (&int_or_string, "self.matches('^a+$')", 31),
        (&json!({"type": "integer"}), "self == 1", 10_000_000),
        (&object, "self.text.split(':')[0].matches('^a+$')", 15),
        (&object, "dyn(self.nested).text.contains('a')", 3_333_333),
        (&object, "self.?nested.text.hasValue()", 3_333_333),
    ] {
        assert_eq!(errors_for(items.clone(), rule, max_items), [], "{rule}");
        assert_eq!(errors_for(items.clone(), rule, max_items + 1).len(), 1, "{rule}");
    }
}
