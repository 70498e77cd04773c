//! Connects the server to the `infra` crate, which rents the VMs that Infra objects and records declare.

use apimachinery::auth::GROUP_MASTERS;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::registry::{Strategy, WriteContext};
use async_trait::async_trait;
use controller_runtime::{Client, Informers};
use runtime::TaskSet;
use serde_json::Value;

/// Starts the controller. It follows the same event streams as the renting of nodes.
pub fn start(
    client: &Client,
    informers: &Informers,
    rentals: rental::Rentals,
    vaults: Option<vault::clusters::ClusterVaults>,
    public_url: String,
    tasks: &mut TaskSet,
) -> infra::Handle {
    let options = infra::Options::new(rentals.contracts().network().sources().unwrap_or_default().streams());
    infra::start(infra::Dependencies { client, informers, rentals, public_url }, vaults, options, tasks)
}

/// Returns the OAuth scopes for Infra records, and for the AtprotoRecords of the operator's `collections`.
pub fn scopes(collections: &[atproto::Nsid]) -> anyhow::Result<String> {
    let mut scopes = vec![infra::scopes()];
    for collection in collections {
        if let Some(advice) = infra::reserved_collection_advice(collection.as_str()) {
            anyhow::bail!(
                "remove --record-collection {collection}, because the server manages these records; users {advice}"
            );
        }
        let scope = format!("repo:{collection}");
        // An authorization server refuses a client that lists a scope twice.
        let is_requested = scopes.contains(&scope) || market::scopes::trust().split(' ').any(|other| other == scope);
        if !is_requested {
            scopes.push(scope);
        }
    }
    Ok(scopes.join(" "))
}

/// Rejects the objects that the controller could not serve.
#[derive(Debug)]
pub struct InfraRules {
    /// Whether the server rents VMs.
    pub is_renting_enabled: bool,
}

#[async_trait]
impl Strategy for InfraRules {
    fn applies_to(&self, resource: &GroupResource) -> bool {
        infra::is_own_resource(resource)
    }

    /// A copy of an imported object is a new object, and must not be bound to the original's record.
    async fn mutate_create(&self, context: &mut WriteContext<'_>, object: &mut Value) -> Result<(), ApiError> {
        if !context.user.in_group(apiserver::GROUP_CONTROLLERS)
            && let Some(Value::Object(annotations)) = object.pointer_mut("/metadata/annotations")
        {
            annotations.remove(infra::IMPORTED_ANNOTATION);
        }
        Ok(())
    }

    fn validate_create(&self, context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
        let reason = if !self.is_renting_enabled {
            "this server does not rent VMs; its operator must pass --market-relay or --market-bidder"
        } else if !api::account::is_account_id(&context.record.name) {
            "this kind exists only in an account's top workspace; `socialweb workspace kubeconfig` opens it"
        } else {
            return check_writer(context, object);
        };
        Err(context.forbidden(object, reason))
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        if old["spec"] == new["spec"] {
            return Ok(());
        }
        // An edit could remove such a field and add an SSH key, which the owner's next `kubectl apply` would keep.
        check_writer(context, old)?;
        check_writer(context, new)
    }
}

fn check_writer(context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
    if let Some(feature) = reserved_feature(&object["spec"])
        && !context.user.in_group(GROUP_MASTERS)
    {
        let reason =
            format!("only the account's owner can write a spec with {feature}; use `socialweb workspace kubeconfig`");
        return Err(context.forbidden(object, &reason));
    }
    Ok(())
}

/// Names a feature of `spec` that only the account's owner may use.
///
/// The writer of a spec can log in to its VM, and so read any secret that the spec names. An associated account shares
/// the owner's vouches, whether the spec names it or the VM reports it.
fn reserved_feature(spec: &Value) -> Option<&'static str> {
    let contracts = spec["contracts"].as_array().into_iter().flatten();
    let has_association = contracts.chain([spec]).any(|vm| !vm["association"].is_null());
    if !spec["secrets"][0].is_null() || !spec["secretsRef"].is_null() {
        Some("secrets")
    } else if has_association {
        Some("an association")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn secrets_and_associations_are_reserved_in_every_kind() {
        for (spec, expected) in [
            (json!({"secrets": [], "contracts": [{"name": "a", "association": null}]}), None),
            (json!({"secrets": [{"contract": "a"}]}), Some("secrets")),
            (json!({"secretsRef": {"name": "a"}}), Some("secrets")),
            (json!({"association": {"fromGuest": true}}), Some("an association")),
            (json!({"contracts": [{}, {"association": {"subject": "did:web:a.test"}}]}), Some("an association")),
        ] {
            assert_eq!(reserved_feature(&spec), expected, "{spec}");
        }
    }
}
