//! Reads the secrets of an object's contracts, passes them to the running VMs, and reports the result.
//!
//! In an Infra, only the condition `SecretsApplied` explains a failure, because the contracts' messages are published.

use super::object::Object;
use super::repository::UNAVAILABLE;
use super::{REJECTION_RETRY_DELAY, State};
use crate::request::Origin;
use crate::secrets::{SecretsRef, Source};
use crate::status::{Problem, set_condition};
use api::Cluster;
use controller_runtime::Client;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use rental::{Rental, SecretFile, SecretsProgress};

const CONDITION: &str = "SecretsApplied";
const NOT_FOUND: &str = "SecretNotFound";
const PENDING: &str = "Pending";
const UNDELIVERABLE: &str = "Undeliverable";

/// The files of one version of a secret.
pub(super) struct Bundle {
    pub(super) files: Vec<SecretFile>,
    version: String,
}

/// Reads a secret of the workspace of `client`.
pub(super) async fn read(state: &State, client: &Client, reference: &SecretsRef) -> Result<Bundle, Problem> {
    match reference.source() {
        Some(Source::Secret { namespace, name }) => {
            let Some(secret) = client.get::<Secret>(namespace, name).await? else {
                return Err(Problem::new(NOT_FOUND, format!("create the Secret {namespace}/{name} in this workspace")));
            };
            let data = secret.data.iter().flatten().map(|(key, value)| (key.as_str(), value.0.as_slice())).collect();
            let files = reference.files(&data)?;
            Ok(Bundle { files, version: secret.metadata.resource_version.unwrap_or_default() })
        }
        Some(Source::Vault { cluster, path }) => {
            let secret = read_vault(state, client, cluster, path).await?;
            let data = secret.data.iter().map(|(key, value)| (key.as_str(), value.expose())).collect();
            Ok(Bundle { files: reference.files(&data)?, version: secret.version.to_string() })
        }
        None => Err(Problem::new(NOT_FOUND, "secretsRef names no secret")),
    }
}

async fn read_vault(
    state: &State,
    client: &Client,
    cluster: &str,
    path: &str,
) -> Result<vault::clusters::SecretVersion, Problem> {
    let Some(vaults) = &state.vaults else {
        return Err(Problem::new(NOT_FOUND, "this server has no cluster vaults; name a Secret in secretsRef.name"));
    };
    let object = client.get::<Cluster>("", cluster).await?;
    let Some(logical_cluster) = object.and_then(|object| object.status.logical_cluster) else {
        let message =
            format!("secretsRef.mount needs the Cluster {cluster}; create it, or name a Secret in secretsRef.name");
        return Err(Problem::new(NOT_FOUND, message));
    };
    let secret = vaults.get(&logical_cluster, path, None).await.map_err(|error| unavailable(&error))?;
    secret
        .ok_or_else(|| Problem::new(NOT_FOUND, format!("add the secret with `socialweb secret put {cluster} {path}`")))
}

/// Logs the cause, which can name the operator's servers.
fn unavailable(error: &dyn std::fmt::Display) -> Problem {
    tracing::warn!(%error, "cannot read or deliver the secrets of a VM; retrying");
    Problem::new(UNAVAILABLE, "the vault or the account's repository is unavailable; the gateway retries")
}

/// Updates the secrets of the VMs that the object's planned status keeps. Returns the time of the next attempt.
pub(super) async fn sync(state: &State, object: &mut Object, rentals: &[(Origin, Rental)]) -> Option<Timestamp> {
    let mut delivery = Delivery { state, client: object.client().clone(), wake_times: Vec::new() };
    let mut problems = Vec::new();
    let mut has_secrets = false;
    for contract in &mut object.status.contracts {
        let entry = object.secrets.iter().find(|entry| entry.contract == contract.name);
        let attempt = contract.attempt.as_ref().filter(|attempt| !attempt.finished);
        let Some((entry, attempt)) = entry.zip(attempt) else {
            contract.secrets_version = None;
            continue;
        };
        has_secrets = true;
        let current = rentals.iter().find(|(origin, rental)| {
            origin.contract == contract.name && origin.attempt == attempt.started_at && rental.is_active()
        });
        match delivery.deliver(&entry.secrets_ref, current.map(|(_, rental)| rental)).await {
            Ok(version) => contract.secrets_version = Some(version),
            Err(Problem { reason, message }) => {
                problems.push(Problem::new(reason, format!("{}: {message}", contract.name)))
            }
        }
    }
    let now = Timestamp::now();
    if has_secrets {
        let first_failure = problems.iter().min_by_key(|problem| problem.reason == PENDING);
        set_condition(&mut object.status.conditions, CONDITION, first_failure, now);
    } else {
        object.status.conditions.retain(|condition| condition.type_ != CONDITION);
    }
    if problems.iter().any(|problem| problem.reason == UNAVAILABLE) {
        delivery.wake_times.push(now + REJECTION_RETRY_DELAY);
    }
    delivery.wake_times.into_iter().min()
}

struct Delivery<'a> {
    state: &'a State,
    client: Client,
    wake_times: Vec<Timestamp>,
}

impl Delivery<'_> {
    /// Returns the secret's current version if the VM has confirmed it.
    async fn deliver(&mut self, reference: &SecretsRef, rental: Option<&Rental>) -> Result<String, Problem> {
        let rentals = &self.state.rentals;
        let bundle = read(self.state, &self.client, reference).await?;
        let rental = rental.ok_or_else(|| Problem::new(PENDING, "the contract has no VM"))?;
        if rentals.allows_sealed_secrets(&rental.id) && !reference.allows_sealed() {
            let message =
                "the VM was rented with secretsRef.sealed; set that again, or release the VM and request it again";
            return Err(Problem::new(UNDELIVERABLE, message));
        }
        let progress = match rentals.sync_secrets(&rental.id, &bundle.files).await {
            Ok(SecretsProgress::Applied) => return Ok(bundle.version),
            Ok(progress) => progress,
            Err(error) if error.is_retryable() => return Err(unavailable(&error)),
            Err(error) => return Err(Problem::new(UNDELIVERABLE, error.message)),
        };
        if let SecretsProgress::Pending(Some(time)) = progress {
            self.wake_times.push(time);
        }
        Err(Problem::new(PENDING, format!("the VM has not confirmed version {} of the secret", bundle.version)))
    }
}
