//! Which writes an admission webhook or an admission policy is about: rules and selectors, not expressions.

use crate::definition::{ResourceDefinition, Scope};
use crate::selector::LabelSelector;
use crate::status::ApiError;
use serde_json::Value;

#[cfg(test)]
mod tests;

const CONFIGURATION: &str = "admissionregistration.k8s.io";

/// What a write does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Makes an object.
    Create,
    /// Changes one.
    Update,
    /// Removes one.
    Delete,
    /// Opens a connection to one.
    Connect,
}

impl Operation {
    /// As rules and reviews name it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// A write, as far as rules look at it.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    /// What it does.
    pub operation: Operation,
    /// The kind that the client writes, in its version.
    pub kind: &'a ResourceDefinition,
    /// The same kind in the other versions (and groups) that it is served in.
    pub equivalents: &'a [&'a ResourceDefinition],
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// Empty while it is to be generated.
    pub name: &'a str,
    /// The Namespace that the object is in.
    pub namespace: Option<&'a Value>,
    /// What is to be stored.
    pub object: Option<&'a Value>,
    /// What is stored.
    pub old: Option<&'a Value>,
}

/// What a webhook or a policy says of the writes that it wants to see.
#[derive(Clone, Debug)]
pub struct Criteria {
    asker: Asker,
    rules: Vec<Rule>,
    excluded: Vec<Rule>,
    namespaces: LabelSelector,
    objects: LabelSelector,
    /// Whether rules are about the versions only that they name.
    exact: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Asker {
    Webhook,
    Policy,
}

#[derive(Clone, Debug)]
struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// Each with its subresource.
    resources: Vec<(String, String)>,
    names: Vec<String>,
    scope: Option<Scope>,
}

impl Criteria {
    /// Reads one of the `webhooks` of a configuration.
    ///
    /// # Errors
    /// When a selector is none.
    pub fn of_webhook(webhook: &Value) -> Result<Self, ApiError> {
        Self::read(Asker::Webhook, webhook, "rules")
    }

    /// Reads the `matchConstraints` of a policy or the `matchResources` of a binding; null matches everything.
    ///
    /// # Errors
    /// When a selector is none.
    pub fn of_policy(resources: &Value) -> Result<Self, ApiError> {
        Self::read(Asker::Policy, resources, "resourceRules")
    }

    fn read(asker: Asker, object: &Value, rules_field: &str) -> Result<Self, ApiError> {
        let rules = |field: &str| object[field].as_array().into_iter().flatten().map(Rule::read).collect();
        let selector = |field: &str| match &object[field] {
            Value::Null => Ok(LabelSelector::everything()),
            selector => LabelSelector::from_object(selector),
        };
        Ok(Self {
            asker,
            rules: rules(rules_field),
            excluded: rules("excludeResourceRules"),
            namespaces: selector("namespaceSelector")?,
            objects: selector("objectSelector")?,
            exact: object["matchPolicy"] == "Exact",
        })
    }

    /// Whether a write is wanted, and if so, the version of its kind that it is to be shown in.
    #[must_use]
    pub fn matches<'a>(&self, write: &Write<'a>) -> Option<&'a ResourceDefinition> {
        if self.is_exempt(write.kind) || !self.selects_namespace(write) || !self.selects_object(write) {
            return None;
        }
        if self.first(&self.excluded, write).is_some() {
            return None;
        }
        match self.asker {
            Asker::Policy if self.rules.is_empty() => Some(write.kind),
            _ => self.first(&self.rules, write),
        }
    }

    /// What configures admission is not subject to it: nobody could put a mistake right.
    fn is_exempt(&self, kind: &ResourceDefinition) -> bool {
        let is_policy = || kind.names.plural.contains("admissionpolic");
        kind.gvk.group == CONFIGURATION && (self.asker == Asker::Webhook || is_policy())
    }

    fn selects_namespace(&self, write: &Write<'_>) -> bool {
        let namespace = match is_namespace(write.kind) {
            // A subresource does not change the labels.
            true if write.subresource.is_empty() => write.object.or(write.old),
            true => write.old.or(write.object),
            false => write.namespace,
        };
        namespace.is_none_or(|namespace| self.namespaces.matches(&namespace["metadata"]["labels"]))
    }

    fn selects_object(&self, write: &Write<'_>) -> bool {
        let selects = |object: &Value| self.objects.matches(&object["metadata"]["labels"]);
        self.objects.is_everything() || [write.object, write.old].into_iter().flatten().any(selects)
    }

    /// The version that a rule is about: the client's, or else one that the object can be shown in.
    fn first<'a>(&self, rules: &[Rule], write: &Write<'a>) -> Option<&'a ResourceDefinition> {
        if rules.iter().any(|rule| rule.matches(write, write.kind)) {
            return Some(write.kind);
        }
        let equivalents: &[&ResourceDefinition] = if self.exact { &[] } else { write.equivalents };
        rules.iter().find_map(|rule| equivalents.iter().find(|kind| rule.matches(write, kind)).copied())
    }
}

impl Rule {
    fn read(rule: &Value) -> Self {
        let texts = |field: &str| -> Vec<String> {
            let items = rule[field].as_array().into_iter().flatten();
            items.filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let split = |resource: String| match resource.split_once('/') {
            Some((resource, subresource)) => (resource.to_owned(), subresource.to_owned()),
            None => (resource, String::new()),
        };
        Self {
            operations: texts("operations"),
            groups: texts("apiGroups"),
            versions: texts("apiVersions"),
            resources: texts("resources").into_iter().map(split).collect(),
            names: texts("resourceNames"),
            scope: match rule["scope"].as_str() {
                Some("Cluster") => Some(Scope::Cluster),
                Some("Namespaced") => Some(Scope::Namespaced),
                _ => None,
            },
        }
    }

    /// Whether the rule is about a write in this version.
    fn matches(&self, write: &Write<'_>, kind: &ResourceDefinition) -> bool {
        let is = |pattern: &str, text: &str| pattern == "*" || pattern == text;
        let any = |patterns: &[String], text: &str| patterns.iter().any(|pattern| is(pattern, text));
        any(&self.operations, write.operation.as_str())
            && any(&self.groups, &kind.gvk.group)
            && any(&self.versions, &kind.gvk.version)
            && self.scope.is_none_or(|scope| scope == kind.scope)
            && self.resources.iter().any(|(of, sub)| is(of, &kind.names.plural) && is(sub, write.subresource))
            && (self.names.is_empty() || self.names.iter().any(|name| name == write.name))
    }
}

fn is_namespace(kind: &ResourceDefinition) -> bool {
    kind.gvk.group.is_empty() && kind.names.plural == "namespaces"
}
