//! Parses and evaluates the `audit.k8s.io/v1` Policy.

use crate::auth::authorization::Attributes;
use apimachinery::auth::UserInfo;
use serde::{Deserialize, Serialize};

/// How much of a request is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Level {
    /// Nothing.
    None,
    /// The user, the verb, the resource and the response status.
    Metadata,
    /// Metadata and the request body.
    Request,
    /// Metadata, the request body and the response body.
    RequestResponse,
}

/// The point in a request at which an event is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// The request has been parsed and authentication has run.
    RequestReceived,
    /// The response headers of a watch or stream are ready.
    ResponseStarted,
    /// The response has ended.
    ResponseComplete,
    /// Accepted in policies for compatibility, but never emitted.
    Panic,
}

/// The contents of a policy file.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct Policy {
    api_version: String,
    kind: String,
    #[serde(default, rename = "metadata")]
    _metadata: serde::de::IgnoredAny,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    #[serde(default)]
    omit_managed_fields: bool,
    #[serde(default)]
    rules: Vec<Rule>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Rule {
    level: Level,
    #[serde(default)]
    users: Vec<String>,
    #[serde(default)]
    user_groups: Vec<String>,
    #[serde(default)]
    verbs: Vec<String>,
    #[serde(default)]
    resources: Vec<GroupResources>,
    #[serde(default)]
    namespaces: Vec<String>,
    #[serde(default, rename = "nonResourceURLs")]
    paths: Vec<String>,
    #[serde(default)]
    omit_stages: Vec<Stage>,
    omit_managed_fields: Option<bool>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct GroupResources {
    #[serde(default)]
    group: String,
    #[serde(default)]
    resources: Vec<String>,
    #[serde(default)]
    resource_names: Vec<String>,
}

/// The audit settings for one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Decision {
    pub(crate) level: Level,
    pub(crate) omit_stages: Vec<Stage>,
    pub(crate) omit_managed_fields: bool,
}

impl Policy {
    /// Parses and validates a policy in YAML or JSON.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let policy: Self = yaml_serde::from_str(text).map_err(|error| error.to_string())?;
        if policy.api_version != "audit.k8s.io/v1" || policy.kind != "Policy" {
            return Err(format!("{} {} is not an audit.k8s.io/v1 Policy", policy.api_version, policy.kind));
        }
        if policy.rules.is_empty() {
            return Err("loaded illegal policy with 0 rules".to_owned());
        }
        for (index, rule) in policy.rules.iter().enumerate() {
            rule.validate().map_err(|cause| format!("rules[{index}].{cause}"))?;
        }
        Ok(policy)
    }

    /// Applies the first matching rule. A request that matches no rule is not logged. Bodies that contain credentials
    /// are never logged.
    pub(crate) fn decide(&self, user: &UserInfo, attributes: &Attributes) -> Decision {
        let Some(rule) = self.rules.iter().find(|rule| rule.matches(user, attributes)) else {
            return Decision { level: Level::None, omit_stages: Vec::new(), omit_managed_fields: false };
        };
        Decision {
            level: if contains_credentials(attributes) { rule.level.min(Level::Metadata) } else { rule.level },
            omit_stages: self.omit_stages.iter().chain(&rule.omit_stages).copied().collect(),
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        }
    }
}

/// Whether the objects of a request hold credentials.
fn contains_credentials(attributes: &Attributes) -> bool {
    matches!(
        (attributes.group.as_str(), attributes.resource.as_str()),
        ("", "secrets") | ("authentication.k8s.io", "tokenreviews")
    ) || matches!(attributes.subresource.as_str(), "token" | "kubeconfig" | "vault")
}

impl Rule {
    fn validate(&self) -> Result<(), String> {
        if !self.paths.is_empty() && (!self.resources.is_empty() || !self.namespaces.is_empty()) {
            return Err("nonResourceURLs: Invalid value: rules cannot apply to both regular resources and \
                        non-resource URLs"
                .to_owned());
        }
        for path in self.paths.iter().filter(|path| *path != "*") {
            if !path.starts_with('/') {
                return Err(format!(
                    "nonResourceURLs: Invalid value: {path:?}: non-resource URL rules must begin with \
                                    a '/' character"
                ));
            }
            if path.trim_end_matches('*').len() + 1 < path.len() || path.trim_end_matches('*').contains('*') {
                return Err(format!(
                    "nonResourceURLs: Invalid value: {path:?}: non-resource URL wildcards '*' must be \
                                    the final character of the rule"
                ));
            }
        }
        let without_resources =
            self.resources.iter().find(|entry| !entry.resource_names.is_empty() && entry.resources.is_empty());
        if without_resources.is_some() {
            return Err(
                "resources.resourceNames: Invalid value: using resourceNames requires at least one resource".to_owned()
            );
        }
        Ok(())
    }

    fn matches(&self, user: &UserInfo, attributes: &Attributes) -> bool {
        let is_listed = |list: &[String], value: &String| list.is_empty() || list.contains(value);
        if !is_listed(&self.users, &user.name)
            || !is_listed(&self.verbs, &attributes.verb)
            || !(self.user_groups.is_empty() || self.user_groups.iter().any(|group| user.in_group(group)))
        {
            return false;
        }
        match &attributes.path {
            Some(path) if self.resources.is_empty() && self.namespaces.is_empty() => {
                self.paths.is_empty()
                    || self.paths.iter().any(|pattern| match pattern.strip_suffix('*') {
                        Some(prefix) => path.starts_with(prefix),
                        None => pattern == path,
                    })
            }
            Some(_) => false,
            None => {
                self.paths.is_empty()
                    && is_listed(&self.namespaces, &attributes.namespace)
                    && (self.resources.is_empty()
                        || self.resources.iter().any(|resources| resources.matches(attributes)))
            }
        }
    }
}

impl GroupResources {
    fn matches(&self, attributes: &Attributes) -> bool {
        let name_matches = self.resource_names.is_empty() || self.resource_names.contains(&attributes.name);
        let full_resource = attributes.full_resource();
        let is_listed = |pattern: &String| match pattern.split_once('/') {
            _ if *pattern == full_resource || pattern == "*" => true,
            Some(("*", subresource)) => !attributes.subresource.is_empty() && attributes.subresource == subresource,
            Some((resource, "*")) => attributes.resource == resource,
            _ => false,
        };
        self.group == attributes.group
            && (self.resources.is_empty() || name_matches && self.resources.iter().any(is_listed))
    }
}

#[cfg(test)]
mod tests;
