//! Reads the Secrets, ConfigMaps and ServiceAccount tokens that a store refers to.
//!
//! The controller's client may read everything, so this module enforces the namespace boundary.

use crate::failure::{Failure, FailureKind};
use crate::store_spec::{AccountRef, CaProvider, KeyRef, VaultSpec};
use apimachinery::validation::{dns1123_label, dns1123_subdomain};
use controller_runtime::Client;
use k8s_openapi::api::core::v1::{ConfigMap, Secret, ServiceAccount};
use serde_json::json;

/// The shortest lifetime that a TokenRequest accepts.
const TOKEN_LIFETIME_SECONDS: i64 = 600;

/// The context in which a store's references are resolved.
#[derive(Clone, Copy)]
pub(crate) struct References<'a> {
    /// A client for the store's cluster.
    pub(crate) client: &'a Client,
    /// Empty for a ClusterSecretStore.
    pub(crate) store_namespace: &'a str,
    /// The namespace of the ExternalSecret. Empty while a store is checked on its own.
    pub(crate) consumer_namespace: &'a str,
}

/// Returns the namespace in which a reference is resolved. An empty argument means that there is none.
fn choose_namespace<'a>(store: &'a str, consumer: &'a str, requested: &'a str) -> Result<&'a str, Failure> {
    match (store, requested, consumer) {
        ("", "", "") => Err(Failure::new(
            FailureKind::NeedsNamespace,
            "the credentials are in the namespace of each ExternalSecret, so the store was not checked",
        )),
        ("", "", namespace) | ("", namespace, _) => Ok(namespace),
        (store, requested, _) if requested.is_empty() || requested == store => Ok(store),
        _ => Err(Failure::invalid(format!(
            "a SecretStore cannot refer to the namespace {requested:?}; use a ClusterSecretStore"
        ))),
    }
}

impl<'a> References<'a> {
    /// Validates a reference, and returns its namespace.
    fn resolve(self, namespace: &'a str, name: &str) -> Result<&'a str, Failure> {
        let namespace = choose_namespace(self.store_namespace, self.consumer_namespace, namespace)?;
        if !dns1123_label(namespace).is_empty() || !dns1123_subdomain(name).is_empty() {
            return Err(Failure::invalid(format!("the reference to {name:?} in {namespace:?} has an invalid name")));
        }
        Ok(namespace)
    }

    async fn secret_value(self, reference: &'a KeyRef, default_key: &str) -> Result<Vec<u8>, Failure> {
        let (namespace, name) = (self.resolve(&reference.namespace, &reference.name)?, &reference.name);
        let key = if reference.key.is_empty() { default_key } else { &reference.key };
        let secret = self.client.get::<Secret>(namespace, name).await?;
        let secret =
            secret.ok_or_else(|| Failure::transient(format!("the Secret {namespace}/{name} does not exist")))?;
        let value = secret.data.and_then(|mut data| data.remove(key)).map(|value| value.0);
        value.ok_or_else(|| Failure::transient(format!("the Secret {namespace}/{name} has no key {key:?}")))
    }

    /// Reads a credential from a Secret, without the newline that a file often ends with.
    pub(super) async fn credential(self, reference: &'a KeyRef) -> Result<String, Failure> {
        let text = String::from_utf8(self.secret_value(reference, "token").await?).map_err(|_| {
            Failure::transient(format!("the credential in the Secret {:?} is not text", reference.name))
        })?;
        Ok(text.trim_end_matches(['\r', '\n']).to_owned())
    }

    /// Returns the PEM certificates that a store trusts, or nothing if it trusts the public CAs.
    pub(super) async fn ca_bundle(self, spec: &'a VaultSpec) -> Result<Option<Vec<u8>>, Failure> {
        if !spec.ca_bundle.is_empty() {
            let bundle = apimachinery::schema::decode_bytes(&spec.ca_bundle);
            return bundle.map(Some).ok_or_else(|| Failure::invalid("caBundle is not in Base64"));
        }
        match &spec.ca_provider {
            None => Ok(None),
            Some(CaProvider::Secret(reference)) => self.secret_value(reference, "ca.crt").await.map(Some),
            Some(CaProvider::ConfigMap(KeyRef { namespace, name, key })) => {
                let (namespace, key) = (self.resolve(namespace, name)?, if key.is_empty() { "ca.crt" } else { key });
                let config_map = self.client.get::<ConfigMap>(namespace, name).await?;
                let bundle = config_map.and_then(|config_map| config_map.data?.remove(key)).ok_or_else(|| {
                    Failure::transient(format!("there is no ConfigMap {namespace}/{name} with the key {key:?}"))
                })?;
                Ok(Some(bundle.into_bytes()))
            }
        }
    }

    /// Requests a token for a ServiceAccount.
    pub(super) async fn account_token(
        self,
        account: &'a AccountRef,
        audiences: &[String],
        lifetime_seconds: Option<i64>,
    ) -> Result<String, Failure> {
        let namespace = self.resolve(&account.namespace, &account.name)?;
        let request = json!({
            "apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest",
            "spec": {"audiences": audiences, "expirationSeconds": lifetime_seconds.unwrap_or(TOKEN_LIFETIME_SECONDS)},
        });
        let accounts = self.client.resource::<ServiceAccount>();
        let response = accounts.create_subresource(namespace, &account.name, "token", &request).await?;
        let token = response["status"]["token"].as_str();
        token.map(str::to_owned).ok_or_else(|| Failure::transient("the TokenRequest returned no token"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cluster_store_crosses_namespaces() {
        for (store, consumer, requested, expected) in [
            ("shop", "shop", "", Ok("shop")),
            ("shop", "", "shop", Ok("shop")),
            ("shop", "shop", "kube-system", Err(FailureKind::Invalid)),
            ("", "shop", "kube-system", Ok("kube-system")),
            ("", "shop", "", Ok("shop")),
            ("", "", "", Err(FailureKind::NeedsNamespace)),
        ] {
            assert_eq!(choose_namespace(store, consumer, requested).map_err(|failure| failure.kind), expected);
        }
    }
}
