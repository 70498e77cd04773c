//! The typed spec of a SecretStore or ClusterSecretStore. `crds/store.yaml` documents the fields.

use crate::crds::{STORE_SCHEMA, unknown_fields};
use crate::failure::Failure;
use crate::spec::{compile_pattern, parse_interval};
use apimachinery::selector::LabelSelector;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// The value of `server` that selects the cluster's own vault.
const CLUSTER_VAULT: &str = "cluster";
/// Unsupported fields that do not affect which values are read. A store works without them.
const IGNORED_FIELDS: [&str; 4] = [".retrySettings", ".readYourWrites", ".forwardInconsistent", ".checkAndSet"];
const MAX_NAMESPACE_PATTERNS: usize = 32;

#[derive(Clone, Debug)]
pub(crate) struct StoreSpec {
    pub(crate) vault: VaultSpec,
    /// How often a working store is checked.
    pub(crate) check_interval: Option<Duration>,
    /// The paths of the [`IGNORED_FIELDS`] that are set.
    pub(crate) ignored_fields: Vec<String>,
    conditions: Vec<NamespaceCondition>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct NamespaceCondition {
    namespaces: Vec<String>,
    namespace_regexes: Vec<String>,
    namespace_selector: Option<Value>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct VaultSpec {
    pub(crate) server: String,
    pub(crate) path: String,
    pub(crate) version: KvVersion,
    pub(crate) namespace: String,
    pub(crate) ca_bundle: String,
    pub(crate) ca_provider: Option<CaProvider>,
    pub(crate) auth: Option<Auth>,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub(crate) enum KvVersion {
    V1,
    #[default]
    V2,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "type")]
pub(crate) enum CaProvider {
    Secret(KeyRef),
    ConfigMap(KeyRef),
}

/// A key of a Secret or ConfigMap.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyRef {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) key: String,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Auth {
    pub(crate) namespace: Option<String>,
    pub(crate) token_secret_ref: Option<KeyRef>,
    pub(crate) app_role: Option<AuthMethod>,
    pub(crate) user_pass: Option<AuthMethod>,
    pub(crate) kubernetes: Option<AuthMethod>,
    pub(crate) jwt: Option<AuthMethod>,
}

/// The fields of all login methods. The schema determines which of them a method can have.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct AuthMethod {
    pub(crate) path: String,
    pub(crate) mount_path: String,
    pub(crate) role: String,
    pub(crate) role_id: String,
    pub(crate) role_ref: Option<KeyRef>,
    pub(crate) username: String,
    pub(crate) secret_ref: Option<KeyRef>,
    pub(crate) service_account_ref: Option<AccountRef>,
    pub(crate) kubernetes_service_account_token: Option<AccountToken>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct AccountRef {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) audiences: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct AccountToken {
    pub(crate) service_account_ref: AccountRef,
    pub(crate) audiences: Vec<String>,
    pub(crate) expiration_seconds: Option<i64>,
}

impl VaultSpec {
    pub(crate) fn is_cluster_vault(&self) -> bool {
        self.server == CLUSTER_VAULT
    }
}

impl StoreSpec {
    pub(crate) fn parse(spec: &Value) -> Result<Self, Failure> {
        let is_ignored = |path: &String| IGNORED_FIELDS.iter().any(|suffix| path.ends_with(suffix));
        let (ignored_fields, unknown): (Vec<_>, Vec<_>) =
            unknown_fields(&STORE_SCHEMA, spec).into_iter().partition(is_ignored);
        if !unknown.is_empty() {
            return Err(Failure::unsupported(&unknown));
        }
        let provider = spec["provider"].get("vault").or_else(|| spec["provider"].get("openBao"));
        let provider = provider.ok_or_else(|| Failure::invalid("unsupported provider; use vault or openBao"))?;
        let invalid = |error: serde_json::Error| Failure::invalid(format!("invalid spec: {error}"));
        let conditions = Option::<Vec<NamespaceCondition>>::deserialize(&spec["conditions"]).map_err(invalid)?;
        let conditions = conditions.unwrap_or_default();
        if conditions.iter().map(|condition| condition.namespace_regexes.len()).sum::<usize>() > MAX_NAMESPACE_PATTERNS
        {
            return Err(Failure::invalid(format!(
                "a store may have at most {MAX_NAMESPACE_PATTERNS} namespaceRegexes"
            )));
        }
        let check_interval = match &spec["refreshInterval"] {
            Value::String(text) => parse_interval(text)?,
            Value::Number(seconds) => parse_interval(&format!("{seconds}s"))?,
            _ => None,
        };
        Ok(Self {
            vault: VaultSpec::deserialize(provider).map_err(invalid)?,
            check_interval,
            ignored_fields,
            conditions,
        })
    }

    /// Whether the conditions of a ClusterSecretStore allow a namespace. Fails if any condition is malformed.
    pub(crate) fn allows(&self, namespace: &str, labels: &BTreeMap<String, String>) -> Result<bool, Failure> {
        let mut is_allowed = self.conditions.is_empty();
        for condition in &self.conditions {
            is_allowed |= condition.namespaces.iter().any(|name| name == namespace);
            for pattern in &condition.namespace_regexes {
                is_allowed |= compile_pattern(pattern)?.is_match(namespace);
            }
            if let Some(selector) = &condition.namespace_selector {
                let selector = LabelSelector::from_object(selector)
                    .map_err(|error| Failure::invalid(error.message).context("namespaceSelector"))?;
                is_allowed |= selector.matches(labels);
            }
        }
        Ok(is_allowed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn any_condition_admits_a_namespace() {
        let conditions = json!([
            {"namespaces": ["shop"], "namespaceRegexes": ["^team-"]},
            {"namespaceSelector": {"matchLabels": {"secrets": "yes"}}},
            {},
        ]);
        let store =
            StoreSpec::parse(&json!({"provider": {"openBao": {"server": "cluster"}}, "conditions": conditions}));
        let (store, labelled) = (store.unwrap(), BTreeMap::from([("secrets".to_owned(), "yes".to_owned())]));
        let allowed =
            ["shop", "team-a", "my-team-a", "other"].map(|name| store.allows(name, &BTreeMap::new()).unwrap());
        assert_eq!(allowed, [true, true, false, false]);
        assert_eq!(store.allows("other", &labelled), Ok(true));
    }

    #[test]
    fn only_harmless_unsupported_fields_are_ignored() {
        let spec = json!({"provider": {"vault": {"server": "cluster"}}, "retrySettings": {"maxRetries": 1}});
        assert_eq!(StoreSpec::parse(&spec).unwrap().ignored_fields, ["spec.retrySettings"]);
        for (provider, expected) in [
            (json!({"aws": {"region": "eu-west-1"}}), "unsupported: spec.provider.aws;"),
            (json!({"aws": {}}), "unsupported provider"),
            (json!({"vault": {"auth": {"ldap": {"username": "a"}}}}), "unsupported: spec.provider.vault.auth.ldap;"),
        ] {
            let message = StoreSpec::parse(&json!({"provider": provider})).unwrap_err().message;
            assert!(message.starts_with(expected), "{message}");
        }
    }
}
