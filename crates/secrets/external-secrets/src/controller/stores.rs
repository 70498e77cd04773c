//! Checks SecretStores and ClusterSecretStores, and reports the result in their status.
//!
//! A working store is not polled unless it asks for that, so it does not keep its cluster from hibernating. It is checked
//! again when it or its credentials change, and when a refresh contradicts its status.

use super::{Context, get_store, ignore_deleted, requeue_after};
use crate::failure::{Failure, FailureKind};
use crate::objects::{ClusterSecretStore, Object, Ready, SecretStore};
use crate::provider::{self, References};
use crate::schedule::retry_delay;
use crate::store_spec::StoreSpec;
use async_trait::async_trait;
use controller_runtime::{Action, ApiResource, BoxError, Client, ClientError, ObjectKey, Patch, Reconciler};
use jiff::Timestamp;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) struct StoreReconciler(pub(super) Arc<Context>);

#[async_trait]
impl Reconciler for StoreReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        ignore_deleted(self.update_status(key).await)
    }
}

impl StoreReconciler {
    async fn update_status(&self, key: &ObjectKey) -> Result<Action, ClientError> {
        let client = self.0.client.cluster(key.cluster.clone());
        if self.0.has_own_operator(&client).await? {
            return Ok(Action::Done);
        }
        let Some(store) = get_store(&client, key).await? else { return Ok(Action::Done) };
        let spec = StoreSpec::parse(&store.spec);
        let interval = spec.as_ref().ok().and_then(|spec| spec.check_interval);
        let result = match spec {
            Ok(spec) => self.check(&client, key, &spec).await.map(|()| spec.ignored_fields),
            Err(failure) => Err(failure),
        };
        let retry = Some(retry_delay(&store, interval, Timestamp::now()));
        let (ready, delay) = match result {
            Ok(ignored) if ignored.is_empty() => (Ready::success("Valid", "store validated"), interval),
            Ok(ignored) => {
                let message = format!("store validated; unsupported and ignored: {}", ignored.join(", "));
                (Ready::success("Valid", message), interval)
            }
            Err(Failure { kind, message }) => match kind {
                FailureKind::NeedsNamespace => (Ready::success("ValidationUnknown", message), None),
                FailureKind::Invalid => (Ready::failure("InvalidProviderConfig", message), None),
                FailureKind::Transient => (Ready::failure("InvalidProviderConfig", message), retry),
                FailureKind::Provider => (Ready::failure("ValidationFailed", message), retry),
            },
        };
        if !store.reports(&ready) {
            if key.namespace.is_empty() {
                self.report::<ClusterSecretStore>(&client, &store, ready).await?;
            } else {
                self.report::<SecretStore>(&client, &store, ready).await?;
            }
        }
        Ok(requeue_after(delay))
    }

    async fn check(&self, client: &Client, key: &ObjectKey, spec: &StoreSpec) -> Result<(), Failure> {
        // This call only validates the conditions.
        spec.allows("", &BTreeMap::new())?;
        let references = References { client, store_namespace: &key.namespace, consumer_namespace: "" };
        let check = async {
            let mut provider =
                provider::connect(&spec.vault, references, &self.0.vaults, &*self.0.outbound, &self.0.options).await?;
            let result = provider.check().await;
            provider.close().await;
            result
        };
        let result = tokio::time::timeout(self.0.options.refresh_timeout, check).await;
        result.unwrap_or_else(|_| Err(Failure::provider("the check timed out")))
    }

    async fn report<K: ApiResource>(&self, client: &Client, store: &Object, ready: Ready) -> Result<(), ClientError> {
        let patch = Patch::Merge(json!({
            "metadata": {"resourceVersion": store.metadata.resource_version},
            "status": {"capabilities": "ReadOnly", "conditions": store.conditions_with(&ready, Timestamp::now())},
        }));
        let updated: K = client.patch_status(store.namespace(), store.name(), &patch).await?;
        if ready.is_true {
            self.0.recorder.normal(client.cluster_name(), &updated, ready.reason, ready.message);
        } else {
            self.0.recorder.warning(client.cluster_name(), &updated, ready.reason, ready.message);
        }
        Ok(())
    }
}
