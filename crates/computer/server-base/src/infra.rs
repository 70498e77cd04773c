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
    infra::start_with_vaults(infra::Dependencies { client, informers, rentals, public_url }, vaults, options, tasks)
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
            return check_access_to_secrets(context, object);
        };
        Err(context.forbidden(object, reason))
    }

    async fn admit_update(&self, context: &mut WriteContext<'_>, old: &Value, new: &mut Value) -> Result<(), ApiError> {
        if old["spec"] == new["spec"] {
            return Ok(());
        }
        // An edit could remove the secrets and add an SSH key, which the owner's next `kubectl apply` would keep.
        check_access_to_secrets(context, old)?;
        check_access_to_secrets(context, new)
    }
}

/// The writer of a spec can log in to its VM, and so read any secret that the spec names.
fn check_access_to_secrets(context: &WriteContext<'_>, object: &Value) -> Result<(), ApiError> {
    let has_secrets = !object["spec"]["secrets"][0].is_null() || !object["spec"]["secretsRef"].is_null();
    if has_secrets && !context.user.in_group(GROUP_MASTERS) {
        let reason = "only the account's owner can write a spec with secrets; use `socialweb workspace kubeconfig`";
        return Err(context.forbidden(object, reason));
    }
    Ok(())
}
