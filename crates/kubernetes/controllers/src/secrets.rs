//! Deletes the token Secrets of deleted ServiceAccounts, and expired bootstrap tokens.
//!
//! The API server populates ServiceAccount tokens. The cache holds no Secret data, so the reconciler fetches it when
//! needed.

use crate::context::Context;
use crate::meta::{annotation, uid};
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Client, ClientError, Controller, DeleteOptions, ObjectKey, Patch, Reconciler, Store,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use runtime::TaskSet;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const ACCOUNT_TOKEN_TYPE: &str = "kubernetes.io/service-account-token";
const ACCOUNT_NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID_ANNOTATION: &str = "kubernetes.io/service-account.uid";
const BOOTSTRAP_TOKEN_TYPE: &str = "bootstrap.kubernetes.io/token";
/// Bootstrap tokens are valid only in this namespace.
const BOOTSTRAP_NAMESPACE: &str = "kube-system";
/// Finds Secrets by the account whose token they hold.
const ACCOUNT_INDEX: &str = "service-account";

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let secrets = context.informers.of::<Secret>();
    let accounts = context.informers.of::<ServiceAccount>();
    secrets.store().add_index(ACCOUNT_INDEX, |secret| {
        let name =
            account_of(secret).map(|name| index_key(secret.metadata.namespace.as_deref().unwrap_or_default(), name));
        name.into_iter().collect()
    });
    let reconciler = TokenReconciler {
        client: context.client.clone(),
        secrets: secrets.store().clone(),
        accounts: accounts.store().clone(),
    };
    let store = secrets.store().clone();
    Controller::new("secrets", context.options.controller)
        .watch(&secrets, |change| {
            let is_token = change
                .after
                .as_ref()
                .is_some_and(|secret| account_of(secret).is_some() || is_bootstrap_token(&change.key, secret));
            if is_token { vec![change.key.clone()] } else { Vec::new() }
        })
        .watch(&accounts, move |change| {
            let uid =
                |version: &Option<Arc<ServiceAccount>>| version.as_ref().map(|account| account.metadata.uid.clone());
            if uid(&change.before) == uid(&change.after) {
                return Vec::new();
            }
            let account = index_key(&change.key.namespace, &change.key.name);
            store.indexed(ACCOUNT_INDEX, &change.key.cluster, &account).into_iter().map(|(key, _)| key).collect()
        })
        .spawn(tasks, Arc::new(reconciler));
}

fn index_key(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

/// The account whose token a Secret is for.
fn account_of(secret: &Secret) -> Option<&str> {
    annotation(&secret.metadata, ACCOUNT_NAME_ANNOTATION)
        .filter(|_| secret.type_.as_deref() == Some(ACCOUNT_TOKEN_TYPE))
}

fn is_bootstrap_token(key: &ObjectKey, secret: &Secret) -> bool {
    &*key.namespace == BOOTSTRAP_NAMESPACE && secret.type_.as_deref() == Some(BOOTSTRAP_TOKEN_TYPE)
}

/// Whether the Secret's account uid is unset or matches `account`.
fn belongs_to(secret: &ObjectMeta, account: &ServiceAccount) -> bool {
    annotation(secret, ACCOUNT_UID_ANNOTATION)
        .is_none_or(|existing| existing.is_empty() || existing == uid(&account.metadata))
}

/// The time until a bootstrap token expires, or `None` if it never does. An invalid time counts as expired, as
/// upstream.
fn time_left(expiration: Option<&[u8]>, now: Timestamp) -> Option<Duration> {
    let text = std::str::from_utf8(expiration.filter(|text| !text.is_empty())?).unwrap_or_default();
    let expires_at = apimachinery::time::timestamp(text).unwrap_or(now);
    Some(Duration::try_from(expires_at.duration_since(now)).unwrap_or_default())
}

struct TokenReconciler {
    client: Client,
    secrets: Store<Secret>,
    accounts: Store<ServiceAccount>,
}

#[async_trait]
impl Reconciler for TokenReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(secret) = self.secrets.get(key).filter(|secret| secret.metadata.deletion_timestamp.is_none()) else {
            return Ok(Action::Done);
        };
        let client = self.client.cluster(key.cluster.clone());
        let result = match account_of(&secret) {
            Some(account) => self.check_account(&client, key, &secret, account).await,
            None => delete_if_expired(&client, key).await,
        };
        match result {
            Err(error) if error.is_gone() || error.is_not_found() || error.is_conflict() => Ok(Action::Done),
            Err(error) => Err(error.into()),
            Ok(action) => Ok(action),
        }
    }
}

impl TokenReconciler {
    /// Deletes the Secret of an account that is gone.
    async fn check_account(
        &self,
        client: &Client,
        key: &ObjectKey,
        secret: &Secret,
        account: &str,
    ) -> Result<Action, ClientError> {
        let is_cached =
            self.accounts.get(&key.sibling(account)).is_some_and(|existing| belongs_to(&secret.metadata, &existing));
        // Confirm a cache miss with the API server: informers may lag, and do not see the built-in accounts, which the
        // server does not store until they are modified.
        let exists = is_cached
            || client
                .get::<ServiceAccount>(&key.namespace, account)
                .await?
                .is_some_and(|account| belongs_to(&secret.metadata, &account));
        if !exists {
            client.delete::<Secret>(&key.namespace, &key.name, &DeleteOptions::of_uid(uid(&secret.metadata))).await?;
        } else if annotation(&secret.metadata, ACCOUNT_UID_ANNOTATION).is_none() {
            // The Secret was created before its account. Any write makes the API server populate it.
            client.patch::<Secret>(&key.namespace, &key.name, &Patch::Merge(json!({}))).await?;
        }
        Ok(Action::Done)
    }
}

/// Deletes a bootstrap token if it has expired, and otherwise requeues it for its expiry.
async fn delete_if_expired(client: &Client, key: &ObjectKey) -> Result<Action, ClientError> {
    let Some(secret) = client.get::<Secret>(&key.namespace, &key.name).await? else { return Ok(Action::Done) };
    let expiration = secret.data.as_ref().and_then(|data| data.get("expiration")).map(|text| text.0.as_slice());
    match time_left(expiration, Timestamp::now()) {
        None => Ok(Action::Done),
        Some(Duration::ZERO) => {
            let options = DeleteOptions::of_uid(uid(&secret.metadata));
            client.delete::<Secret>(&key.namespace, &key.name, &options).await?;
            Ok(Action::Done)
        }
        Some(remaining) => Ok(Action::After(remaining)),
    }
}

#[cfg(test)]
mod tests;
