//! Secrets that are credentials and have had their time: tokens of ServiceAccounts that are gone, and bootstrap tokens
//! that have expired.
//!
//! The API server fills the Secrets of ServiceAccounts by itself. Nobody here keeps what is in a Secret, so one whose
//! contents matter is read when it is its turn.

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

const ACCOUNT_TOKEN: &str = "kubernetes.io/service-account-token";
const ACCOUNT: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
const BOOTSTRAP_TOKEN: &str = "bootstrap.kubernetes.io/token";
/// The only namespace in which bootstrap tokens are any.
const BOOTSTRAP_NAMESPACE: &str = "kube-system";
/// Finds Secrets by the account whose token they hold.
const ACCOUNT_INDEX: &str = "service-account";

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let secrets = context.informers.of::<Secret>();
    let accounts = context.informers.of::<ServiceAccount>();
    secrets.store().add_index(ACCOUNT_INDEX, |secret| {
        let name = account_of(secret).map(|name| place(secret.metadata.namespace.as_deref().unwrap_or_default(), name));
        name.into_iter().collect()
    });
    let reconciler = Secrets {
        client: context.client.clone(),
        secrets: secrets.store().clone(),
        accounts: accounts.store().clone(),
    };
    let known = secrets.store().clone();
    Controller::new("secrets", context.options.controller)
        .watch(&secrets, |change| {
            let concerns = change
                .after
                .as_ref()
                .is_some_and(|secret| account_of(secret).is_some() || is_bootstrap_token(&change.key, secret));
            if concerns { vec![change.key.clone()] } else { Vec::new() }
        })
        .watch(&accounts, move |change| {
            let uid = |side: &Option<Arc<ServiceAccount>>| side.as_ref().map(|account| account.metadata.uid.clone());
            if uid(&change.before) == uid(&change.after) {
                return Vec::new();
            }
            let of = place(&change.key.namespace, &change.key.name);
            known.indexed(ACCOUNT_INDEX, &change.key.cluster, &of).into_iter().map(|(key, _)| key).collect()
        })
        .spawn(tasks, Arc::new(reconciler));
}

fn place(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

/// The account whose token a Secret is for.
fn account_of(secret: &Secret) -> Option<&str> {
    annotation(&secret.metadata, ACCOUNT).filter(|_| secret.type_.as_deref() == Some(ACCOUNT_TOKEN))
}

fn is_bootstrap_token(key: &ObjectKey, secret: &Secret) -> bool {
    &*key.namespace == BOOTSTRAP_NAMESPACE && secret.type_.as_deref() == Some(BOOTSTRAP_TOKEN)
}

/// Whether a Secret may be for an account: it has no other's uid.
fn is_for(secret: &ObjectMeta, account: &ServiceAccount) -> bool {
    annotation(secret, ACCOUNT_UID).is_none_or(|known| known.is_empty() || known == uid(&account.metadata))
}

/// How long a bootstrap token is still good; `None` is for ever. One that says no time has expired, as with upstream.
fn time_left(expiration: Option<&[u8]>, now: Timestamp) -> Option<Duration> {
    let text = std::str::from_utf8(expiration.filter(|text| !text.is_empty())?).unwrap_or_default();
    let end = apimachinery::time::timestamp(text).unwrap_or(now);
    Some(Duration::try_from(end.duration_since(now)).unwrap_or_default())
}

struct Secrets {
    client: Client,
    secrets: Store<Secret>,
    accounts: Store<ServiceAccount>,
}

#[async_trait]
impl Reconciler for Secrets {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(secret) = self.secrets.get(key).filter(|secret| secret.metadata.deletion_timestamp.is_none()) else {
            return Ok(Action::Done);
        };
        let client = self.client.cluster(key.cluster.clone());
        let done = match account_of(&secret) {
            Some(account) => self.check_account(&client, key, &secret, account).await,
            None => expire(&client, key).await,
        };
        match done {
            Err(error) if error.is_gone() || error.is_not_found() || error.is_conflict() => Ok(Action::Done),
            Err(error) => Err(error.into()),
            Ok(next) => Ok(next),
        }
    }
}

impl Secrets {
    /// Deletes the Secret of an account that is gone.
    async fn check_account(
        &self,
        client: &Client,
        key: &ObjectKey,
        secret: &Secret,
        account: &str,
    ) -> Result<Action, ClientError> {
        let known = self.accounts.get(&key.sibling(account)).is_some_and(|known| is_for(&secret.metadata, &known));
        // The account may be one that every namespace has, or newer than what is known here.
        let there = known
            || client
                .get::<ServiceAccount>(&key.namespace, account)
                .await?
                .is_some_and(|account| is_for(&secret.metadata, &account));
        if !there {
            client.delete::<Secret>(&key.namespace, &key.name, &DeleteOptions::of_uid(uid(&secret.metadata))).await?;
        } else if annotation(&secret.metadata, ACCOUNT_UID).is_none() {
            // It came before its account: any write has the API server fill it.
            client.patch::<Secret>(&key.namespace, &key.name, &Patch::Merge(json!({}))).await?;
        }
        Ok(Action::Done)
    }
}

/// Deletes a bootstrap token whose time is over.
async fn expire(client: &Client, key: &ObjectKey) -> Result<Action, ClientError> {
    let Some(secret) = client.get::<Secret>(&key.namespace, &key.name).await? else { return Ok(Action::Done) };
    let expiration = secret.data.as_ref().and_then(|data| data.get("expiration")).map(|text| text.0.as_slice());
    match time_left(expiration, Timestamp::now()) {
        None => Ok(Action::Done),
        Some(Duration::ZERO) => {
            let options = DeleteOptions::of_uid(uid(&secret.metadata));
            client.delete::<Secret>(&key.namespace, &key.name, &options).await?;
            Ok(Action::Done)
        }
        Some(left) => Ok(Action::After(left)),
    }
}

#[cfg(test)]
mod tests;
