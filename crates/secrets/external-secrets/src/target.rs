//! Decides how an ExternalSecret changes its target Secret.
//!
//! Each ExternalSecret leaves a [`Record`] of its keys in an annotation. The record shows which keys to remove later,
//! lets several ExternalSecrets share a Secret, and reveals a modified Secret without a request to the vault.

use crate::assemble::Content;
use crate::failure::Failure;
use crate::objects::{ExternalSecret, Object, sha256_hex};
use crate::spec::{CreationPolicy, DeletionPolicy, Target};
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use k8s_openapi::{ByteString, Resource as _};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

const RECORD_PREFIX: &str = "external-secrets.socialweb.computer/";
/// The label by which the External Secrets Operator recognizes its Secrets.
const MANAGED_LABEL: &str = "reconcile.external-secrets.io/managed";
/// Secrets of these types yield credentials for the cluster, which the right to write an ExternalSecret must not grant.
const FORBIDDEN_TYPES: [&str; 2] = ["kubernetes.io/service-account-token", "bootstrap.kubernetes.io/token"];

/// The keys that one ExternalSecret has written.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
struct Record {
    /// The name of the ExternalSecret.
    name: String,
    data: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    labels: BTreeSet<String>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    annotations: BTreeSet<String>,
    /// The digest of the values of the keys in `data`.
    digest: String,
}

pub(crate) enum Plan {
    Create(Secret),
    Update(Secret),
    Delete,
    /// The Secret is up to date, or the creation policy is `None`.
    Keep,
    /// The stores have no values, and the deletion policy keeps the Secret as it is.
    Retain,
    /// The stores have no values, and the Secret has been deleted.
    StayDeleted,
    /// The creation policy is `Merge`, and there is no Secret to merge into.
    WaitForSecret,
}

fn record_key(name: &str) -> String {
    format!("{RECORD_PREFIX}{:.16}", sha256_hex(name.as_bytes()))
}

fn records(metadata: &ObjectMeta) -> impl Iterator<Item = Record> {
    let annotations = metadata.annotations.iter().flatten().filter(|(key, _)| key.starts_with(RECORD_PREFIX));
    annotations.filter_map(|(_, value)| serde_json::from_str(value).ok())
}

fn digest(keys: &BTreeSet<String>, data: Option<&BTreeMap<String, ByteString>>) -> String {
    let value_digest = |key| data?.get(key).map(|value| sha256_hex(&value.0));
    sha256_hex(keys.iter().map(|key| value_digest(key).unwrap_or_default() + ",").collect::<String>().as_bytes())
}

/// Whether the policy removes keys that no ExternalSecret has written.
fn is_exclusive(policy: CreationPolicy) -> bool {
    matches!(policy, CreationPolicy::Owner | CreationPolicy::Orphan)
}

/// Whether the ExternalSecret has written the Secret and is its owner.
pub(crate) fn is_owned_by(secret: &ObjectMeta, external: &Object) -> bool {
    secret.owner_references.iter().flatten().any(|owner| owner.uid == external.uid())
        && records(secret).any(|record| record.name == external.name())
}

/// Whether the Secret still has the data that the ExternalSecret last wrote.
pub(crate) fn is_intact(external: &Object, policy: CreationPolicy, secret: Option<&Secret>) -> bool {
    let Some(secret) = secret.filter(|_| policy != CreationPolicy::None) else { return policy == CreationPolicy::None };
    let records: Vec<Record> = records(&secret.metadata).collect();
    let is_recorded = |key: &String| records.iter().any(|record| record.data.contains(key));
    let own_record = records.iter().find(|record| record.name == external.name());
    own_record.is_some_and(|record| record.digest == digest(&record.data, secret.data.as_ref()))
        && (!is_exclusive(policy) || secret.data.iter().flatten().all(|(key, _)| is_recorded(key)))
        && (policy != CreationPolicy::Owner || is_owned_by(&secret.metadata, external))
}

/// `shares_target` tells whether the ExternalSecret of a name exists and has the same target.
pub(crate) fn plan(
    external: &Object,
    target: &Target,
    content: Content,
    existing: Option<&Secret>,
    shares_target: &dyn Fn(&str) -> bool,
) -> Result<Plan, Failure> {
    if target.creation_policy == CreationPolicy::None {
        return Ok(Plan::Keep);
    }
    match (content.has_no_values, target.deletion_policy, existing) {
        (true, DeletionPolicy::Delete, None) => return Ok(Plan::StayDeleted),
        (true, DeletionPolicy::Delete, Some(secret)) if is_owned_by(&secret.metadata, external) => {
            return Ok(Plan::Delete);
        }
        (true, DeletionPolicy::Delete | DeletionPolicy::Retain, _) => return Ok(Plan::Retain),
        (_, _, None) if target.creation_policy == CreationPolicy::Merge => return Ok(Plan::WaitForSecret),
        _ => {}
    }
    let mut secret = existing.cloned().unwrap_or_default();
    secret.metadata.name = Some(external.target_name().to_owned());
    secret.metadata.namespace.clone_from(&external.metadata.namespace);
    set_type(&mut secret, target)?;
    set_owner(&mut secret.metadata, external, target.creation_policy)?;
    set_content(&mut secret, external.name(), target.creation_policy, content, shares_target)?;
    if target.immutable {
        secret.immutable = Some(true);
    }
    match existing {
        None => Ok(Plan::Create(secret)),
        Some(existing) if *existing == secret => Ok(Plan::Keep),
        Some(existing) if existing.immutable == Some(true) && existing.data != secret.data => {
            Err(Failure::transient("it is immutable; delete it to receive the new values"))
        }
        Some(_) => Ok(Plan::Update(secret)),
    }
}

fn set_type(secret: &mut Secret, target: &Target) -> Result<(), Failure> {
    let requested = target.template.as_ref().map(|template| &template.secret_type).filter(|name| !name.is_empty());
    match (&secret.type_, requested) {
        (Some(current), Some(requested)) if current != requested => {
            return Err(Failure::transient(format!("its type is {current}; delete it to change the type")));
        }
        (None, requested) => secret.type_ = requested.cloned(),
        _ => {}
    }
    match secret.type_.as_deref().filter(|name| FORBIDDEN_TYPES.contains(name)) {
        Some(name) => Err(Failure::invalid(format!("an ExternalSecret cannot write a Secret of the type {name}"))),
        None => Ok(()),
    }
}

fn set_owner(metadata: &mut ObjectMeta, external: &Object, policy: CreationPolicy) -> Result<(), Failure> {
    let is_own = |owner: &OwnerReference| {
        owner.kind == ExternalSecret::KIND
            && owner.api_version.starts_with(ExternalSecret::GROUP)
            && owner.name == external.name()
    };
    let mut owners = metadata.owner_references.take().unwrap_or_default();
    let position = owners.iter().position(is_own);
    owners.retain(|owner| !is_own(owner));
    if let Some(other) = owners.iter().find(|owner| owner.controller == Some(true) && is_exclusive(policy)) {
        let OwnerReference { kind, name, .. } = other;
        return Err(Failure::transient(format!("it is owned by the {kind} {name:?}; choose another target.name")));
    }
    if policy == CreationPolicy::Owner {
        let owner = OwnerReference {
            api_version: ExternalSecret::API_VERSION.to_owned(),
            kind: ExternalSecret::KIND.to_owned(),
            name: external.name().to_owned(),
            uid: external.uid().to_owned(),
            controller: Some(true),
            block_owner_deletion: Some(true),
        };
        owners.insert(position.unwrap_or(owners.len()), owner);
    }
    metadata.owner_references = (!owners.is_empty()).then_some(owners);
    Ok(())
}

fn set_content(
    secret: &mut Secret,
    name: &str,
    policy: CreationPolicy,
    mut content: Content,
    shares_target: &dyn Fn(&str) -> bool,
) -> Result<(), Failure> {
    let (own, mut others): (Vec<_>, Vec<_>) = records(&secret.metadata).partition(|record| record.name == name);
    let previous = own.into_iter().next().unwrap_or_default();
    others.retain(|record| shares_target(&record.name));
    // Two writers of one key would undo each other's changes forever.
    for other in &others {
        if let Some(key) = other.data.iter().find(|key| content.data.contains_key(*key)) {
            return Err(Failure::transient(format!(
                "the ExternalSecret {:?} already writes its key {key:?}",
                other.name
            )));
        }
    }
    content.annotations.retain(|key, _| !key.starts_with(RECORD_PREFIX));
    let mut record = Record {
        name: name.to_owned(),
        data: content.data.keys().cloned().collect(),
        labels: content.labels.keys().cloned().collect(),
        annotations: content.annotations.keys().cloned().collect(),
        digest: String::new(),
    };

    let mut data = secret.data.take().unwrap_or_default();
    let is_shared = |key: &String| others.iter().any(|other| other.data.contains(key));
    data.retain(|key, _| is_shared(key) || !(is_exclusive(policy) || previous.data.contains(key)));
    data.extend(content.data.into_iter().map(|(key, value)| (key, ByteString(value))));
    record.digest = digest(&record.data, Some(&data));
    secret.data = (!data.is_empty()).then_some(data);

    let labels = secret.metadata.labels.get_or_insert_default();
    labels.retain(|key, _| !previous.labels.contains(key));
    labels.extend(content.labels);
    labels.insert(MANAGED_LABEL.to_owned(), "true".to_owned());

    let kept_records: BTreeSet<String> = others.iter().map(|other| record_key(&other.name)).collect();
    let annotations = secret.metadata.annotations.get_or_insert_default();
    annotations.retain(|key, _| {
        if key.starts_with(RECORD_PREFIX) { kept_records.contains(key) } else { !previous.annotations.contains(key) }
    });
    annotations.extend(content.annotations);
    annotations.insert(record_key(name), serde_json::to_string(&record).expect("a record has only strings"));
    Ok(())
}

#[cfg(test)]
mod tests;
