//! Matches requests against the rules and label selectors of admission webhooks and policies. CEL match conditions are
//! not evaluated here.

use crate::definition::{ResourceDefinition, Scope};
use crate::selector::LabelSelector;
use crate::status::ApiError;
use serde_json::Value;

#[cfg(test)]
mod tests;

const ADMISSION_GROUP: &str = "admissionregistration.k8s.io";

/// The operation of an admission request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// Creates an object.
    Create,
    /// Updates an object.
    Update,
    /// Deletes an object.
    Delete,
    /// Connects to a subresource such as `pods/exec`.
    Connect,
}

impl Operation {
    /// Returns the name used in rules and AdmissionReviews.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Create => "CREATE",
            Self::Update => "UPDATE",
            Self::Delete => "DELETE",
            Self::Connect => "CONNECT",
        }
    }
}

/// The request attributes that rules match against.
#[derive(Clone, Copy, Debug)]
pub struct Write<'a> {
    /// The requested operation.
    pub operation: Operation,
    /// The kind and version in the request.
    pub kind: &'a ResourceDefinition,
    /// The same kind in the other versions (and groups) that it is served in.
    pub equivalents: &'a [&'a ResourceDefinition],
    /// Empty for the object itself.
    pub subresource: &'a str,
    /// Object name; empty if it has not been generated yet.
    pub name: &'a str,
    /// The Namespace that the object is in.
    pub namespace: Option<&'a Value>,
    /// The new object.
    pub object: Option<&'a Value>,
    /// The currently stored object.
    pub old: Option<&'a Value>,
}

/// The match criteria of a webhook, policy or policy binding.
#[derive(Clone, Debug)]
pub struct Criteria {
    source: Source,
    rules: Vec<Rule>,
    exclude_rules: Vec<Rule>,
    namespace_selector: LabelSelector,
    object_selector: LabelSelector,
    /// Whether `matchPolicy` is `Exact`.
    exact_version_only: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Webhook,
    Policy,
}

#[derive(Clone, Debug)]
struct Rule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// `(resource, subresource)` pairs.
    resources: Vec<(String, String)>,
    names: Vec<String>,
    scope: Option<Scope>,
}

impl Criteria {
    /// Reads one of the `webhooks` of a configuration.
    pub fn of_webhook(webhook: &Value) -> Result<Self, ApiError> {
        Self::parse(Source::Webhook, webhook, "rules")
    }

    /// Reads the `matchConstraints` of a policy or the `matchResources` of a binding; null matches everything.
    pub fn of_policy(resources: &Value) -> Result<Self, ApiError> {
        Self::parse(Source::Policy, resources, "resourceRules")
    }

    fn parse(source: Source, object: &Value, rules_field: &str) -> Result<Self, ApiError> {
        let rules = |field: &str| object[field].as_array().into_iter().flatten().map(Rule::parse).collect();
        let selector = |field: &str| match &object[field] {
            Value::Null => Ok(LabelSelector::everything()),
            selector => LabelSelector::from_object(selector),
        };
        Ok(Self {
            source,
            rules: rules(rules_field),
            exclude_rules: rules("excludeResourceRules"),
            namespace_selector: selector("namespaceSelector")?,
            object_selector: selector("objectSelector")?,
            exact_version_only: object["matchPolicy"] == "Exact",
        })
    }

    /// If the request matches, returns the version in which the webhook or policy expects the object.
    pub fn matches<'a>(&self, request: &Write<'a>) -> Option<&'a ResourceDefinition> {
        if self.is_exempt(request.kind) || !self.selects_namespace(request) || !self.selects_object(request) {
            return None;
        }
        if self.matching_version(&self.exclude_rules, request).is_some() {
            return None;
        }
        match self.source {
            Source::Policy if self.rules.is_empty() => Some(request.kind),
            _ => self.matching_version(&self.rules, request),
        }
    }

    /// Admission configuration is exempt so that a broken configuration can always be fixed.
    fn is_exempt(&self, kind: &ResourceDefinition) -> bool {
        let is_policy = || kind.names.plural.contains("admissionpolic");
        kind.gvk.group == ADMISSION_GROUP && (self.source == Source::Webhook || is_policy())
    }

    fn selects_namespace(&self, request: &Write<'_>) -> bool {
        let namespace = match is_namespace(request.kind) {
            // A subresource does not change the labels.
            true if request.subresource.is_empty() => request.object.or(request.old),
            true => request.old.or(request.object),
            false => request.namespace,
        };
        namespace.is_none_or(|namespace| self.namespace_selector.matches(&namespace["metadata"]["labels"]))
    }

    fn selects_object(&self, request: &Write<'_>) -> bool {
        let selects = |object: &Value| self.object_selector.matches(&object["metadata"]["labels"]);
        self.object_selector.is_everything() || [request.object, request.old].into_iter().flatten().any(selects)
    }

    /// Returns the request's version if a rule matches it, otherwise the first matching equivalent version.
    fn matching_version<'a>(&self, rules: &[Rule], request: &Write<'a>) -> Option<&'a ResourceDefinition> {
        if rules.iter().any(|rule| rule.matches(request, request.kind)) {
            return Some(request.kind);
        }
        let equivalents: &[&ResourceDefinition] = if self.exact_version_only { &[] } else { request.equivalents };
        rules.iter().find_map(|rule| equivalents.iter().find(|kind| rule.matches(request, kind)).copied())
    }
}

impl Rule {
    fn parse(rule: &Value) -> Self {
        let string_list = |field: &str| -> Vec<String> {
            let items = rule[field].as_array().into_iter().flatten();
            items.filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let split_subresource = |resource: String| match resource.split_once('/') {
            Some((resource, subresource)) => (resource.to_owned(), subresource.to_owned()),
            None => (resource, String::new()),
        };
        Self {
            operations: string_list("operations"),
            groups: string_list("apiGroups"),
            versions: string_list("apiVersions"),
            resources: string_list("resources").into_iter().map(split_subresource).collect(),
            names: string_list("resourceNames"),
            scope: match rule["scope"].as_str() {
                Some("Cluster") => Some(Scope::Cluster),
                Some("Namespaced") => Some(Scope::Namespaced),
                _ => None,
            },
        }
    }

    /// Whether the rule matches the request when it is treated as `kind`.
    fn matches(&self, request: &Write<'_>, kind: &ResourceDefinition) -> bool {
        let matches = |pattern: &str, text: &str| pattern == "*" || pattern == text;
        let matches_any = |patterns: &[String], text: &str| patterns.iter().any(|pattern| matches(pattern, text));
        matches_any(&self.operations, request.operation.as_str())
            && matches_any(&self.groups, &kind.gvk.group)
            && matches_any(&self.versions, &kind.gvk.version)
            && self.scope.is_none_or(|scope| scope == kind.scope)
            && self.resources.iter().any(|(resource, subresource)| {
                matches(resource, &kind.names.plural) && matches(subresource, request.subresource)
            })
            && (self.names.is_empty() || self.names.iter().any(|name| name == request.name))
    }
}

fn is_namespace(kind: &ResourceDefinition) -> bool {
    kind.gvk.group.is_empty() && kind.names.plural == "namespaces"
}
