//! `rbac.authorization.k8s.io/v1`: roles and role bindings.

mod printers;

use crate::builtin::common::columns::name_and_created_columns;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    field_equals, list_field, list_items_mut, object_field_mut, set_default_str, str_field,
};
use crate::builtin::groups::core::template::validate_label_selector;
use crate::builtin::kind::Kind;
use crate::definition::Rules;
use crate::definition::Scope::{self, Cluster, Namespaced};
use crate::status::FieldError;
use crate::validation::{dns1123_subdomain, path_segment};
use serde_json::Value;

/// API group.
pub(crate) const GROUP: &str = "rbac.authorization.k8s.io";

const ROLE: Rules = Rules { default: None, prepare: None, validate: Some(validate_role) };
const CLUSTER_ROLE: Rules = Rules { default: None, prepare: None, validate: Some(validate_cluster_role) };
const BINDING: Rules = Rules { default: Some(default_binding), prepare: None, validate: Some(validate_role_binding) };
const CLUSTER_BINDING: Rules =
    Rules { default: Some(default_binding), prepare: None, validate: Some(validate_cluster_role_binding) };

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural, scope| Kind::new("rbac.authorization.k8s.io", "rbac.v1", name, plural, scope);
    vec![
        kind("Role", "roles", Namespaced).columns(name_and_created_columns()).rules(ROLE),
        kind("RoleBinding", "rolebindings", Namespaced).columns(printers::binding_columns()).rules(BINDING),
        kind("ClusterRole", "clusterroles", Cluster).columns(name_and_created_columns()).rules(CLUSTER_ROLE),
        kind("ClusterRoleBinding", "clusterrolebindings", Cluster)
            .columns(printers::binding_columns())
            .rules(CLUSTER_BINDING),
    ]
}

fn default_binding(binding: &mut Value) {
    if let Some(role) = object_field_mut(binding, "roleRef") {
        set_default_str(role, "apiGroup", GROUP);
    }
    for subject in list_items_mut(binding, "subjects") {
        if matches!(str_field(subject, "kind"), "User" | "Group") {
            set_default_str(subject, "apiGroup", GROUP);
        }
    }
}

fn validate_role(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_policy_rules(&mut errors, new, Namespaced);
    errors.finish()
}

fn validate_cluster_role(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_policy_rules(&mut errors, new, Cluster);
    if let Some(aggregation) = new.get("aggregationRule").filter(|rule| rule.is_object()) {
        let selectors = list_field(aggregation, "clusterRoleSelectors");
        if selectors.is_empty() {
            let detail = "at least one clusterRoleSelector required if aggregationRule is non-nil";
            errors.required("aggregationRule.clusterRoleSelectors", detail);
        }
        for (i, selector) in selectors.iter().enumerate() {
            validate_label_selector(&mut errors, selector, &format!("aggregationRule.clusterRoleSelectors[{i}]"));
        }
    }
    errors.finish()
}

fn validate_policy_rules(errors: &mut Errors, role: &Value, scope: Scope) {
    for (i, rule) in list_field(role, "rules").iter().enumerate() {
        let path = format!("rules[{i}]");
        if list_field(rule, "verbs").is_empty() {
            errors.required(&format!("{path}.verbs"), "verbs must contain at least one value");
        }
        let (urls, groups) = (list_field(rule, "nonResourceURLs"), list_field(rule, "apiGroups"));
        let (resources, names) = (list_field(rule, "resources"), list_field(rule, "resourceNames"));
        if !urls.is_empty() {
            let field = format!("{path}.nonResourceURLs");
            if scope == Namespaced {
                errors.invalid(&field, urls.to_vec(), "namespaced rules cannot apply to non-resource URLs");
            }
            if !groups.is_empty() || !resources.is_empty() || !names.is_empty() {
                let detail = "rules cannot apply to both regular resources and non-resource URLs";
                errors.invalid(&field, urls.to_vec(), detail);
            }
            continue;
        }
        if groups.is_empty() {
            errors.required(&format!("{path}.apiGroups"), "resource rules must supply at least one api group");
        }
        if resources.is_empty() {
            errors.required(&format!("{path}.resources"), "resource rules must supply at least one resource");
        }
    }
}

fn validate_role_binding(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_binding(&mut errors, new, old, &["Role", "ClusterRole"]);
    errors.finish()
}

fn validate_cluster_role_binding(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_binding(&mut errors, new, old, &["ClusterRole"]);
    for (i, subject) in list_field(new, "subjects").iter().enumerate() {
        if str_field(subject, "kind") == "ServiceAccount" && str_field(subject, "namespace").is_empty() {
            errors.required(&format!("subjects[{i}].namespace"), "");
        }
    }
    errors.finish()
}

fn validate_binding(errors: &mut Errors, new: &Value, old: Option<&Value>, allowed_role_kinds: &[&str]) {
    let role_ref = &new["roleRef"];
    if str_field(role_ref, "apiGroup") != GROUP {
        errors.unsupported("roleRef.apiGroup", str_field(role_ref, "apiGroup"), &[GROUP]);
    }
    if !allowed_role_kinds.contains(&str_field(role_ref, "kind")) {
        errors.unsupported("roleRef.kind", str_field(role_ref, "kind"), allowed_role_kinds);
    }
    let name = str_field(role_ref, "name");
    if name.is_empty() {
        errors.required("roleRef.name", "");
    } else {
        errors.add_messages("roleRef.name", name, path_segment(name));
    }
    for (i, subject) in list_field(new, "subjects").iter().enumerate() {
        let path = format!("subjects[{i}]");
        let (kind, name, group) =
            (str_field(subject, "kind"), str_field(subject, "name"), str_field(subject, "apiGroup"));
        if name.is_empty() {
            errors.required(&format!("{path}.name"), "");
        } else if kind == "ServiceAccount" {
            errors.add_messages(&format!("{path}.name"), name, dns1123_subdomain(name));
        }
        let expected = match kind {
            "ServiceAccount" => "",
            "User" | "Group" => GROUP,
            _ => {
                errors.unsupported(&format!("{path}.kind"), kind, &["Group", "ServiceAccount", "User"]);
                continue;
            }
        };
        if group != expected {
            errors.unsupported(&format!("{path}.apiGroup"), group, &[expected]);
        }
    }
    if old.is_some_and(|old| !field_equals(old, new, "roleRef")) {
        errors.invalid("roleRef", role_ref.clone(), "cannot change roleRef");
    }
}
