//! What is written down of which request: the kind `Policy` of `audit.k8s.io/v1`. Pure.

use crate::authorization::Attributes;
use apimachinery::auth::UserInfo;
use serde::{Deserialize, Serialize};

/// How much is written down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Level {
    /// Nothing.
    None,
    /// Who asked for what, and what came of it.
    Metadata,
    /// And the object that was sent.
    Request,
    /// And the object that was answered.
    RequestResponse,
}

/// When something is written down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Stage {
    /// It is known who asks for what.
    RequestReceived,
    /// The answer of a watch or stream begins.
    ResponseStarted,
    /// The answer has ended.
    ResponseComplete,
    /// Never happens here: a request that fails is answered.
    Panic,
}

/// A policy as administrators write it.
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

/// What the policy says about one request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Decision {
    pub(crate) level: Level,
    pub(crate) omit_stages: Vec<Stage>,
    pub(crate) omit_managed_fields: bool,
}

impl Policy {
    /// Reads a policy from YAML or JSON.
    ///
    /// # Errors
    /// What is wrong with it, in words.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let policy: Self = serde_yaml_ng::from_str(text).map_err(|error| error.to_string())?;
        if policy.api_version != "audit.k8s.io/v1" || policy.kind != "Policy" {
            return Err(format!("{} {} is no audit.k8s.io/v1 Policy", policy.api_version, policy.kind));
        }
        if policy.rules.is_empty() {
            return Err("loaded illegal policy with 0 rules".to_owned());
        }
        for (index, rule) in policy.rules.iter().enumerate() {
            rule.check().map_err(|why| format!("rules[{index}].{why}"))?;
        }
        Ok(policy)
    }

    /// The first rule that fits decides; without one nothing is written down. Objects that are secrets are never.
    pub(crate) fn decide(&self, user: &UserInfo, asked: &Attributes) -> Decision {
        let Some(rule) = self.rules.iter().find(|rule| rule.matches(user, asked)) else {
            return Decision { level: Level::None, omit_stages: Vec::new(), omit_managed_fields: false };
        };
        Decision {
            level: if is_secret(asked) { rule.level.min(Level::Metadata) } else { rule.level },
            omit_stages: self.omit_stages.iter().chain(&rule.omit_stages).copied().collect(),
            omit_managed_fields: rule.omit_managed_fields.unwrap_or(self.omit_managed_fields),
        }
    }
}

/// Whether the objects of a request hold credentials.
fn is_secret(asked: &Attributes) -> bool {
    matches!(
        (asked.group.as_str(), asked.resource.as_str()),
        ("", "secrets") | ("authentication.k8s.io", "tokenreviews")
    ) || matches!(asked.subresource.as_str(), "token" | "kubeconfig")
}

impl Rule {
    fn check(&self) -> Result<(), String> {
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
        let named = self.resources.iter().find(|one| !one.resource_names.is_empty() && one.resources.is_empty());
        if named.is_some() {
            return Err(
                "resources.resourceNames: Invalid value: using resourceNames requires at least one resource".to_owned()
            );
        }
        Ok(())
    }

    fn matches(&self, user: &UserInfo, asked: &Attributes) -> bool {
        let listed = |list: &[String], word: &String| list.is_empty() || list.contains(word);
        if !listed(&self.users, &user.name)
            || !listed(&self.verbs, &asked.verb)
            || !(self.user_groups.is_empty() || self.user_groups.iter().any(|group| user.in_group(group)))
        {
            return false;
        }
        match &asked.path {
            Some(path) if self.resources.is_empty() && self.namespaces.is_empty() => {
                self.paths.is_empty()
                    || self.paths.iter().any(|wanted| match wanted.strip_suffix('*') {
                        Some(prefix) => path.starts_with(prefix),
                        None => wanted == path,
                    })
            }
            Some(_) => false,
            None => {
                self.paths.is_empty()
                    && listed(&self.namespaces, &asked.namespace)
                    && (self.resources.is_empty() || self.resources.iter().any(|resources| resources.matches(asked)))
            }
        }
    }
}

impl GroupResources {
    fn matches(&self, asked: &Attributes) -> bool {
        let named = self.resource_names.is_empty() || self.resource_names.contains(&asked.name);
        let full = asked.full_resource();
        let listed = |wanted: &String| match wanted.split_once('/') {
            _ if *wanted == full || wanted == "*" => true,
            Some(("*", subresource)) => !asked.subresource.is_empty() && asked.subresource == subresource,
            Some((resource, "*")) => asked.resource == resource,
            _ => false,
        };
        self.group == asked.group && (self.resources.is_empty() || named && self.resources.iter().any(listed))
    }
}

#[cfg(test)]
mod tests;
