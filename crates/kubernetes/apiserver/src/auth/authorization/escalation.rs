//! Prevents privilege escalation: users can grant only the permissions that they hold.

use super::rbac::{self, Coverage, Rule};
use super::{Attributes, Authorizer, RBAC_GROUP, read_rules};
use crate::concurrency::offload;
use crate::storage::Reader;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use serde_json::Value;

/// Maximum number of rules that an error lists.
const MAX_REPORTED_RULES: usize = 100;

/// Whether a request writes a role or a binding, and its user is not in `system:masters`.
pub(crate) fn applies(user: &UserInfo, attributes: &Attributes) -> bool {
    attributes.group == RBAC_GROUP
        && matches!(attributes.verb.as_str(), "create" | "update" | "patch")
        && matches!(attributes.resource.as_str(), "roles" | "clusterroles" | "rolebindings" | "clusterrolebindings")
        && !user.in_group(GROUP_MASTERS)
}

/// Rejects a role or binding that grants permissions that `user` lacks. `object` is the result of the write.
pub(crate) async fn check(
    authorizer: &Authorizer,
    reader: &Reader,
    cluster: &str,
    user: &UserInfo,
    attributes: &Attributes,
    object: &Value,
) -> Result<(), ApiError> {
    let rules = authorizer.rules(cluster).await?;
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    let (verb, kind, role_name) = if attributes.resource.ends_with("bindings") {
        let kind = if object["roleRef"]["kind"] == "ClusterRole" { "clusterroles" } else { "roles" };
        ("bind", kind, object["roleRef"]["name"].as_str().unwrap_or_default())
    } else {
        ("escalate", attributes.resource.as_str(), name)
    };
    let override_permission = Attributes {
        verb: verb.into(),
        group: RBAC_GROUP.into(),
        version: attributes.version.clone(),
        resource: kind.into(),
        namespace: attributes.namespace.clone(),
        name: role_name.into(),
        ..Attributes::default()
    };
    if rules.allows(user, &override_permission) {
        return Ok(());
    }
    let resource = GroupResource { group: RBAC_GROUP.into(), resource: kind.into() };
    let namespace = (kind == "roles").then_some(attributes.namespace.as_str());
    let stored = reader.get(cluster, &resource, namespace, role_name).await?;
    let granted = if verb == "bind" {
        // Without the `bind` verb, the role must exist so that its rules can be checked.
        let role = stored.ok_or_else(|| ApiError::not_found(RBAC_GROUP, kind, role_name))?;
        if role["aggregationRule"].is_object() {
            // The cached rules may lack a role that has just been written.
            let current = read_rules(reader, cluster).await?;
            let aggregated = current.rules_of_cluster_role(role_name).filter(|_| !current.is_incomplete());
            let copy_rules = || aggregated.map_or_else(|| rules_of_role(&role), |rules| rules.cloned().collect());
            offload::off_worker(copy_rules)
        } else {
            rbac::parse_rules(&role)
        }
    } else {
        // A label change is checked too, because aggregated roles select roles by label.
        if stored.is_some_and(|stored| changes_only_gc_fields(object, &stored)) {
            return Ok(());
        }
        rules_of_role(object)
    };
    let missing = offload::run_expensive(|| missing_rules(rules.rules_of(user, Some(&attributes.namespace)), &granted));
    let Some(missing) = missing else {
        let message = format!(
            "the role has too many combinations of verbs, groups, resources and names to compare with the permissions \
             of user {:?}: make it smaller, or grant the user the {verb:?} verb on {kind}",
            user.name
        );
        return Err(ApiError::forbidden(RBAC_GROUP, &attributes.resource, name, &message));
    };
    if missing.is_empty() {
        return Ok(());
    }
    let descriptions: Vec<String> = missing.into_iter().map(format_rule).collect();
    let message = format!(
        "user {:?} (groups={:?}) is attempting to grant RBAC permissions not currently held:\n{}",
        user.name,
        user.groups,
        descriptions.join("\n")
    );
    Err(ApiError::forbidden(RBAC_GROUP, &attributes.resource, name, &message))
}

/// The first of the distinct `granted` rules that `held` does not cover. `None` if there is too much to compare.
fn missing_rules<'h, 'g>(held: impl Iterator<Item = &'h Rule>, granted: &'g [Rule]) -> Option<Vec<&'g Rule>> {
    let (mut coverage, mut missing) = (Coverage::new(held), Vec::new());
    for rule in granted {
        if missing.len() < MAX_REPORTED_RULES && !coverage.covers(rule)? && !missing.contains(&rule) {
            missing.push(rule);
        }
    }
    Some(missing)
}

/// Whether a write changes only the fields that garbage collection uses.
fn changes_only_gc_fields(new: &Value, old: &Value) -> bool {
    let without_gc_fields = |role: &Value| {
        let mut role = role.clone();
        if let Some(metadata) = role["metadata"].as_object_mut() {
            for field in ["finalizers", "managedFields", "ownerReferences", "resourceVersion"] {
                metadata.remove(field);
            }
        }
        role
    };
    without_gc_fields(new) == without_gc_fields(old)
}

/// The rules that a role grants. An aggregated role could acquire any rule, so it counts as granting everything.
fn rules_of_role(role: &Value) -> Vec<Rule> {
    let mut granted = rbac::parse_rules(role);
    if role["aggregationRule"].is_object() {
        let wildcard = || vec!["*".to_owned()];
        granted.push(Rule { verbs: wildcard(), groups: wildcard(), resources: wildcard(), ..Rule::default() });
        granted.push(Rule { verbs: wildcard(), urls: wildcard(), ..Rule::default() });
    }
    granted
}

/// Formats a rule as kube-apiserver does in an escalation error.
fn format_rule(rule: &Rule) -> String {
    let parts = [
        ("APIGroups", &rule.groups),
        ("Resources", &rule.resources),
        ("ResourceNames", &rule.names),
        ("NonResourceURLs", &rule.urls),
        ("Verbs", &rule.verbs),
    ];
    let parts: Vec<String> = parts
        .iter()
        .filter(|(_, values)| !values.is_empty())
        .map(|(name, values)| format!("{name}:{}", serde_json::json!(values)))
        .collect();
    format!("{{{}}}", parts.join(", "))
}
