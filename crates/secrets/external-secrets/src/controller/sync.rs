//! Refreshes an ExternalSecret: reads its stores, writes its Secret, and reports the result.
//!
//! The Secret is written only after every read and template has succeeded, so a failure leaves it unchanged.

use super::{Context, get_store, ignore_deleted, requeue_after, store_key};
use crate::assemble::{Content, assemble};
use crate::failure::{Failure, FailureKind};
use crate::fetch::Fetched;
use crate::objects::{ExternalSecret, Object, Ready, rfc3339};
use crate::provider::{self, References};
use crate::schedule::{self, Due};
use crate::spec::{CreationPolicy, Refresh, Spec, StoreKind, StoreRef};
use crate::store_spec::StoreSpec;
use crate::target::{self, Plan};
use async_trait::async_trait;
use controller_runtime::{Action, BoxError, Client, ClientError, DeleteOptions, ObjectKey, Patch, Reconciler};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

const SYNCED: &str = "SecretSynced";
const SYNCED_MESSAGE: &str = "secret synced";

/// The result of a refresh that has succeeded.
struct Outcome {
    ready: Ready,
    /// Whether the target has the values of the stores.
    is_synced: bool,
}

impl Outcome {
    fn of(plan: &Plan) -> Self {
        let ready = match plan {
            Plan::Create(_) | Plan::Update(_) | Plan::Keep => Ready::success(SYNCED, SYNCED_MESSAGE),
            Plan::Retain => Ready::success(SYNCED, "the store has no values, so the Secret was left unchanged"),
            Plan::Delete | Plan::StayDeleted => {
                Ready::success("SecretDeleted", "the store has no values, so there is no Secret")
            }
            Plan::WaitForSecret => {
                Ready::success("SecretMissing", "creationPolicy Merge waits for the Secret to be created")
            }
        };
        Self { ready, is_synced: matches!(plan, Plan::Create(_) | Plan::Update(_) | Plan::Keep) }
    }
}

pub(super) struct SyncReconciler(pub(super) Arc<Context>);

#[async_trait]
impl Reconciler for SyncReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let (context, client) = (&*self.0, self.0.client.cluster(key.cluster.clone()));
        let reconcile = async {
            if context.has_own_operator(&client).await? {
                return Ok(Action::Done);
            }
            match client.get::<ExternalSecret>(&key.namespace, &key.name).await? {
                Some(external) if external.0.metadata.deletion_timestamp.is_none() => {
                    Refresher { context, client: &client, key, external }.run().await
                }
                _ => Ok(Action::Done),
            }
        };
        ignore_deleted(reconcile.await)
    }
}

/// One reconcile of one ExternalSecret.
struct Refresher<'a> {
    context: &'a Context,
    client: &'a Client,
    key: &'a ObjectKey,
    external: ExternalSecret,
}

impl Refresher<'_> {
    fn object(&self) -> &Object {
        &self.external.0
    }

    async fn run(&self) -> Result<Action, ClientError> {
        let object = self.object();
        let (spec, refresh) = match Spec::parse(&object.spec).and_then(|spec| Ok((spec.refresh()?, spec))) {
            Ok((refresh, spec)) => (spec, refresh),
            Err(failure) => return self.report_failure(failure, None).await,
        };
        let is_intact = target::is_intact(object, spec.target.creation_policy, self.get_secret().await?.as_ref());
        match schedule::due(object, refresh, is_intact, Timestamp::now()) {
            Due::Now => {}
            Due::After(delay) => return Ok(requeue_after(Some(delay))),
            Due::Never if object.is_ready() => return Ok(Action::Done),
            // The cause of the failure is gone, but the policy forbids another refresh.
            Due::Never => {
                self.patch_status(&Ready::success(SYNCED, SYNCED_MESSAGE), json!({})).await?;
                return Ok(Action::Done);
            }
        }
        let interval = if let Refresh::Every(interval) = refresh { Some(interval) } else { None };
        let content = match self.read_content(&spec).await {
            Ok(content) => content,
            Err(failure) => return self.report_failure(failure, interval).await,
        };
        // Reading may have taken long enough for the tenant to install its own operator.
        if self.context.has_own_operator(self.client).await? {
            return Ok(Action::Done);
        }
        let Outcome { ready, is_synced } = match self.write_secret(&spec, content).await? {
            Ok(outcome) => outcome,
            Err(failure) => {
                let subject = format!("cannot write the Secret {:?}", object.target_name());
                return self.report_failure(failure.context(subject), interval).await;
            }
        };
        let has_secret = is_synced && spec.target.creation_policy != CreationPolicy::None;
        let mut status =
            json!({"refreshTime": rfc3339(Timestamp::now()), "syncedResourceVersion": schedule::version(object)});
        if has_secret {
            self.delete_former_targets().await?;
            status["binding"] = json!({"name": object.target_name()});
        }
        self.patch_status(&ready, status).await?;
        Ok(requeue_after(interval))
    }

    async fn get_secret(&self) -> Result<Option<Secret>, ClientError> {
        self.client.get(&self.key.namespace, self.object().target_name()).await
    }

    async fn read_content(&self, spec: &Spec) -> Result<Content, Failure> {
        let read_all = async {
            let mut fetched = BTreeMap::new();
            for store in spec.stores() {
                let secrets = self.read_store(spec, store).await.map_err(|failure| failure.context(store))?;
                fetched.insert(store.clone(), secrets);
            }
            Ok::<_, Failure>(fetched)
        };
        let timeout = self.context.options.refresh_timeout;
        let fetched = tokio::time::timeout(timeout, read_all).await;
        let fetched =
            fetched.map_err(|_| Failure::provider(format!("reading the stores took more than {timeout:?}")))??;
        let (spec, metadata) = (spec.clone(), self.object().metadata.clone());
        let build = AssertUnwindSafe(move || assemble(&spec, &metadata, &fetched));
        let content = controller_runtime::compute(&self.key.cluster, move || catch_unwind(build)).await;
        // A panic's message could quote a value.
        content.map_err(|_| Failure::transient("an internal error occurred while the Secret was built"))?
    }

    async fn read_store(&self, spec: &Spec, reference: &StoreRef) -> Result<Fetched, Failure> {
        let (key, namespace) = (store_key(self.key, reference), &*self.key.namespace);
        let store = get_store(self.client, &key).await?.ok_or_else(|| Failure::invalid("it does not exist"))?;
        let store_spec = StoreSpec::parse(&store.spec)?;
        if reference.kind == StoreKind::ClusterSecretStore {
            let labels = self.client.get::<Namespace>("", namespace).await?.and_then(|object| object.metadata.labels);
            if !store_spec.allows(namespace, &labels.unwrap_or_default())? {
                return Err(Failure::invalid(format!("its conditions do not allow the namespace {namespace:?}")));
            }
        }
        if store_spec.vault.is_cluster_vault()
            && spec.finds().any(|(source, find)| source == reference && !find.tags.is_empty())
        {
            return Err(Failure::invalid("find.tags is unsupported, because the cluster's vault has no tags"));
        }
        let references =
            References { client: self.client, store_namespace: &key.namespace, consumer_namespace: namespace };
        let Context { vaults, outbound, options, .. } = self.context;
        let result = match provider::connect(&store_spec.vault, references, vaults, &**outbound, options).await {
            Ok(mut provider) => {
                let result = Fetched::read_all(spec, reference, &mut *provider).await;
                provider.close().await;
                result
            }
            Err(failure) => Err(failure),
        };
        let contradicts_status = match &result {
            Ok(_) => !store.is_ready(),
            Err(failure) => failure.kind == FailureKind::Provider && store.is_ready(),
        };
        if contradicts_status {
            self.context.store_queue.add(key);
        }
        result
    }

    /// The outer error is a race with another writer, which the work queue retries without a change of status.
    async fn write_secret(&self, spec: &Spec, mut content: Content) -> Result<Result<Outcome, Failure>, ClientError> {
        let (object, existing) = (self.object(), self.get_secret().await?);
        let missing = std::mem::take(&mut content.missing);
        let shares_target = |name: &str| {
            let other = self.context.external_secrets.get(&self.key.sibling(name));
            other.is_some_and(|other| other.0.target_name() == object.target_name())
        };
        let plan = match target::plan(object, &spec.target, content, existing.as_ref(), &shares_target) {
            Ok(plan) => plan,
            Err(failure) => return Ok(Err(failure)),
        };
        let outcome = Outcome::of(&plan);
        let (result, reason, message) = match (plan, &existing) {
            (Plan::Create(secret), _) => (self.client.create(&secret).await.map(drop), "Created", "secret created"),
            (Plan::Update(secret), _) => (self.client.update(&secret).await.map(drop), "Updated", "secret updated"),
            (Plan::Delete, Some(secret)) => (self.delete_secret(&secret.metadata).await, "Deleted", "secret deleted"),
            _ => return Ok(Ok(outcome)),
        };
        match result {
            Err(error) if error.is_conflict() || error.is_already_exists() => return Err(error),
            Err(error) => return Ok(Err(error.into())),
            Ok(()) => {}
        }
        let recorder = &self.context.recorder;
        if let Some(key) = missing.first() {
            let message = format!("the secret {:?} does not exist", format!("{key:.200}"));
            recorder.normal(&self.key.cluster, &self.external, "MissingProviderSecret", message);
        }
        recorder.normal(&self.key.cluster, &self.external, reason, message);
        Ok(Ok(outcome))
    }

    async fn delete_secret(&self, secret: &ObjectMeta) -> Result<(), ClientError> {
        let options = DeleteOptions::of_uid(secret.uid.clone().unwrap_or_default())
            .with_resource_version(secret.resource_version.clone().unwrap_or_default());
        match self
            .client
            .delete::<Secret>(&self.key.namespace, secret.name.as_deref().unwrap_or_default(), &options)
            .await
        {
            Err(error) if error.is_not_found() => Ok(()),
            result => result,
        }
    }

    /// Deletes the Secrets that the ExternalSecret owned under an earlier `target.name`.
    async fn delete_former_targets(&self) -> Result<(), ClientError> {
        let object = self.object();
        for (key, secret) in self.context.secrets.owned_by(&self.key.cluster, object.uid()) {
            let is_former = key.namespace == self.key.namespace && *key.name != *object.target_name();
            if is_former && target::is_owned_by(&secret.metadata, object) {
                self.delete_secret(&secret.metadata).await?;
            }
        }
        Ok(())
    }

    /// Writes nothing if the failure is unchanged, so that retries do not keep the cluster from hibernating.
    async fn report_failure(&self, failure: Failure, interval: Option<Duration>) -> Result<Action, ClientError> {
        let ready = Ready::failure("SecretSyncedError", failure.message);
        if !self.object().reports(&ready) {
            self.patch_status(&ready, json!({})).await?;
            self.context.recorder.warning(&self.key.cluster, &self.external, "UpdateFailed", ready.message);
        }
        let is_retried = failure.kind != FailureKind::Invalid;
        Ok(requeue_after(is_retried.then(|| schedule::retry_delay(self.object(), interval, Timestamp::now()))))
    }

    /// Fails with a conflict if the object has changed. A rotation that was announced meanwhile is therefore not lost.
    async fn patch_status(&self, ready: &Ready, mut status: Value) -> Result<(), ClientError> {
        status["conditions"] = self.object().conditions_with(ready, Timestamp::now());
        let patch = json!({"metadata": {"resourceVersion": self.object().metadata.resource_version}, "status": status});
        self.client
            .patch_status::<ExternalSecret>(&self.key.namespace, &self.key.name, &Patch::Merge(patch))
            .await
            .map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retained_secret_is_ready_but_not_synced() {
        assert!(Outcome::of(&Plan::Keep).is_synced);
        for plan in [Plan::Retain, Plan::Delete, Plan::StayDeleted, Plan::WaitForSecret] {
            let outcome = Outcome::of(&plan);
            assert!(outcome.ready.is_true && !outcome.is_synced, "{}", outcome.ready.message);
        }
    }
}
