//! Finds the nodes, Pods, Secrets and kubeconfigs that would stop working if an old key were retired now.
//!
//! The search reads the store directly, so it covers all hosted clusters without loading them. Credentials of which
//! the server has no record, such as the output of `kubectl create token`, cannot be found.

use super::{Key, Rotation};
use crate::auth::authentication::tokens;
use crate::storage::encoding::Stored;
use crate::storage::keys::{self, KeyParts};
use crate::storage::kinds::core;
use crate::storage::{LogicalClusterKind, meta, store_error};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use serde::Serialize;
use serde_json::Value;
use std::num::NonZeroUsize;
use std::time::Duration;
use store::{KeyRange, RangeOptions};

const MAX_LISTED: usize = 100;
const SCAN_BATCH_ENTRIES: usize = 256;
/// The node agent renews a projected token after 80% of its lifetime, and at least daily.
const MAX_TOKEN_RENEWAL_SECONDS: i64 = 86_400;
/// Covers the interval at which the node agent rewrites projected volumes, and at which clients read them.
const TOKEN_RENEWAL_MARGIN: SignedDuration = SignedDuration::from_mins(5);

/// The users of an old key.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Dependents {
    /// The first [`MAX_LISTED`] of them.
    dependents: Vec<Dependent>,
    dependent_count: usize,
}

#[derive(Serialize)]
struct Dependent {
    /// The logical cluster that holds the object.
    cluster: String,
    /// The object, as `<kind> [<namespace>/]<name>`.
    object: String,
    /// The action that the operator must take, or the event to wait for.
    action: String,
}

impl Dependents {
    fn add(&mut self, cluster: &str, object: String, action: String) {
        self.dependent_count += 1;
        if self.dependents.len() < MAX_LISTED {
            self.dependents.push(Dependent { cluster: cluster.to_owned(), object, action });
        }
    }

    /// One line per dependent, or `None` if there are none.
    pub(super) fn summary(&self) -> Option<String> {
        let describe = |Dependent { cluster, object, action }: &Dependent| format!("  {object} in {cluster}: {action}");
        let mut lines: Vec<String> = self.dependents.iter().map(describe).collect();
        if self.dependent_count > lines.len() {
            lines.push(format!("  and {} more", self.dependent_count - lines.len()));
        }
        (!lines.is_empty()).then(|| lines.join("\n"))
    }
}

/// Returns the required action if an object depends on the old key.
type Check<'a> = &'a (dyn Fn(&Value) -> Option<String> + Sync);

impl Rotation {
    pub(super) async fn dependents(&self, key: &Key) -> Result<Dependents, ApiError> {
        let (mut found, now) = (Dependents::default(), Timestamp::now());
        let Some(since) = key.rotating_since() else { return Ok(found) };
        let claims = GroupResource { group: api::GROUP.into(), resource: "nodeclaims".into() };
        match key {
            Key::Token(keys) => {
                let old_id = keys.previous_signing_key.as_ref().map(|previous| previous.key.id.as_str());
                self.scan(&claims, &|claim| claim_with_old_join_token(claim, since), &mut found).await?;
                self.scan(&core("pods"), &|pod| pod_with_old_token(pod, since, now), &mut found).await?;
                self.scan(&core("secrets"), &|secret| secret_with_old_token(secret, old_id?), &mut found).await?;
            }
            Key::ServingCa(keys) => {
                let new_ca = keys.next_authority.as_ref().map(|next| next.key.certificate_pem()).unwrap_or_default();
                self.scan(&claims, &|claim| claim_without_new_ca(claim, since), &mut found).await?;
                self.scan(&core("secrets"), &|secret| secret_without_new_ca(secret, &new_ca), &mut found).await?;
            }
            Key::ClientCa(record, _) => {
                let check = |claim: &Value| {
                    let is_in_cluster = claim["spec"]["logicalCluster"] == *record.name;
                    claim_with_old_certificate(claim, since, self.node_certificate_lifetime, now)
                        .filter(|_| is_in_cluster)
                };
                self.scan(&claims, &check, &mut found).await?;
                for certificate in self.storage.certificates(&record.name).await? {
                    if certificate.created_at <= since
                        && certificate.not_after > now
                        && certificate.revoked_at.is_none()
                    {
                        let action = "the cluster's owner must get a new kubeconfig and revoke this one".to_owned();
                        found.add(&record.name, format!("kubeconfig {}", certificate.serial), action);
                    }
                }
            }
        }
        Ok(found)
    }

    /// Applies `check` to the stored objects of a resource in all clusters.
    async fn scan(&self, resource: &GroupResource, check: Check<'_>, found: &mut Dependents) -> Result<(), ApiError> {
        let Some(kind) = self.storage.definitions().resource(resource) else { return Ok(()) };
        let prefix = keys::resource_prefix(kind.storage_resource());
        let mut range = KeyRange::prefix(prefix.clone());
        let options = RangeOptions { at: None, limit: NonZeroUsize::new(SCAN_BATCH_ENTRIES) };
        loop {
            let batch = self.storage.store().range(&range, options).await.map_err(store_error)?;
            for entry in &batch.entries {
                let Some(object) = Stored::readable_object(entry) else { continue };
                let Some(action) = check(&object.parse()?) else { continue };
                let Some(KeyParts { cluster, namespace, name }) = KeyParts::parse(&entry.key, &prefix) else {
                    continue;
                };
                // Skip deleted clusters, and a tenant's custom resources that share the name of a workspace kind.
                let cluster_kind: Option<LogicalClusterKind> =
                    self.storage.logical_cluster(cluster).await?.map(|record| record.kind);
                if cluster_kind.is_some_and(|cluster_kind| kind.is_served_in(cluster_kind)) {
                    let namespace = namespace.map(|namespace| format!("{namespace}/")).unwrap_or_default();
                    found.add(cluster, format!("{} {namespace}{name}", kind.gvk.kind), action);
                }
            }
            match batch.entries.last().filter(|_| batch.more) {
                Some(last) => range.start = [&last.key[..], &[0]].concat().into(),
                None => return Ok(()),
            }
            tokio::task::yield_now().await;
        }
    }
}

/// Whether the object may have been created before `since`. Creation times are truncated to seconds.
fn predates(object: &Value, since: Timestamp) -> bool {
    meta::field(object, "creationTimestamp").parse::<Timestamp>().is_ok_and(|created| created <= since)
}

/// Whether a NodeClaim has a machine that was requested before `since`, and that is meant to keep running.
fn is_old_machine(claim: &Value, since: Timestamp) -> bool {
    predates(claim, since) && !meta::is_deleting(claim) && claim["status"]["phase"] != "Failed"
}

fn claim_with_old_join_token(claim: &Value, since: Timestamp) -> Option<String> {
    (is_old_machine(claim, since) && claim["status"]["phase"] != "Joined")
        .then(|| "wait until its node has joined".into())
}

/// A node receives the CA bundle once, in its boot configuration.
fn claim_without_new_ca(claim: &Value, since: Timestamp) -> Option<String> {
    is_old_machine(claim, since)
        .then(|| "its node trusts only the old CA; delete the NodeClaim to replace the node".into())
}

fn claim_with_old_certificate(claim: &Value, since: Timestamp, lifetime: Duration, now: Timestamp) -> Option<String> {
    let renewed_by = since.checked_add(lifetime).unwrap_or(Timestamp::MAX);
    if is_old_machine(claim, since) && api::suspension::is_suspended_claim(claim) {
        return Some("its node is suspended and cannot renew its certificate; run `cluster wake`".to_owned());
    }
    (is_old_machine(claim, since) && now < renewed_by)
        .then(|| format!("its node renews its certificate by {renewed_by:.0}; wait, or delete the NodeClaim"))
}

fn pod_with_old_token(pod: &Value, since: Timestamp, now: Timestamp) -> Option<String> {
    let has_finished = matches!(pod["status"]["phase"].as_str(), Some("Succeeded" | "Failed"));
    if has_finished || meta::string_field(&pod["spec"], "nodeName").is_empty() || !predates(pod, since) {
        return None;
    }
    let volumes = pod["spec"]["volumes"].as_array()?.iter();
    let sources = volumes.filter_map(|volume| volume["projected"]["sources"].as_array()).flatten();
    let lifetime = sources.filter_map(|source| source["serviceAccountToken"]["expirationSeconds"].as_i64()).max()?;
    let renewal = SignedDuration::from_secs(lifetime.clamp(0, MAX_TOKEN_RENEWAL_SECONDS)) + TOKEN_RENEWAL_MARGIN;
    let renewed_by = since.checked_add(renewal).unwrap_or(Timestamp::MAX);
    (now < renewed_by).then(|| format!("its token is renewed by {renewed_by:.0}; wait, or delete the Pod"))
}

fn secret_with_old_token(secret: &Value, old_key_id: &str) -> Option<String> {
    let key_id = tokens::key_id(&token_secret_value(secret, "token")?).ok()?;
    (key_id == old_key_id).then(|| "remove data.token to get a new token, and give that to its users".into())
}

fn secret_without_new_ca(secret: &Value, new_ca: &str) -> Option<String> {
    let has_new_ca = token_secret_value(secret, "ca.crt")?.contains(new_ca);
    (!has_new_ca).then(|| "remove ca.crt from its data to get the new bundle, and give that to its users".into())
}

fn token_secret_value(secret: &Value, key: &str) -> Option<String> {
    let encoded = secret["data"][key].as_str().filter(|_| secret["type"] == tokens::SECRET_TYPE)?;
    String::from_utf8(STANDARD.decode(encoded).ok()?).ok()
}
