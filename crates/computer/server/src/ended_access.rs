//! Keeps a restore of an earlier state from bringing back the access that has ended since.
//!
//! A member or a credential stays only if the later state still has it. That also ends those of an account or a cluster
//! that was deleted since, because their revocations were deleted with it. Nothing here deletes an account, a cluster or
//! data, and an owner needs only a sign-in to get new credentials.

pub(crate) mod pending;

use self::pending::Change;
use crate::admitted_bidders;
use anyhow::Result;
use api::account::{
    CertificateRecord, DENIED_ANNOTATION, Denial, SUSPENDED_AT_ANNOTATION, SUSPENSION_REASON_ANNOTATION,
};
use api::{Cluster, Workspace};
use bytes::Bytes;
use jiff::Timestamp;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Entry, KeyRange, Op, RangeOptions, Store, Txn};

const GATEWAY_SECRETS: &str = "vault/gateway/";
const ACCOUNTS: &str = "r/tenancy.kcp.io.internal.socialweb.computer/workspaces/root/_/";
const CLUSTERS: &str = "r/socialweb.computer/clusters/";
const TAKEDOWNS: &str = "r/socialweb.computer/takedowns/root/_/";
const COMPARED_PREFIXES: [&str; 8] = [
    GATEWAY_SECRETS,
    ACCOUNTS,
    CLUSTERS,
    TAKEDOWNS,
    KeyKind::AdmittedBidders.prefix(),
    KeyKind::Certificate.prefix(),
    KeyKind::Denial.prefix(),
    KeyKind::VaultPlacement.prefix(),
];

/// The entries of a later backup that decide on access.
#[derive(Default)]
pub struct LaterState(Vec<(Bytes, Bytes)>);

impl LaterState {
    /// Keeps an entry of the backup if it is needed.
    pub fn add(&mut self, entry: &Entry) {
        if COMPARED_PREFIXES.iter().any(|prefix| entry.key.starts_with(prefix.as_bytes())) {
            // The entry may share its buffer with a whole block of an archive.
            self.0.push((Bytes::copy_from_slice(&entry.key), Bytes::copy_from_slice(&entry.value)));
        }
    }

    /// Ends in a restored store the access that has ended in this state, and adds a description of each change to
    /// `ended`. No server may be using the store.
    pub async fn apply_to(self, restored: &Arc<dyn Store>, ended: &mut Vec<String>) -> Result<()> {
        let later: Arc<dyn Store> = Arc::new(store::Memory::default());
        for (key, value) in self.0 {
            put(&*later, key, value).await?;
        }
        // With this key, the backup lacks the secrets, which are in an external vault.
        if get(&*later, KeyKind::VaultPlacement.prefix()).await?.is_none() {
            let restored_vault = Arc::new(vault::Embedded::new(restored.clone()));
            let later_vault = Arc::new(vault::Embedded::new(later.clone()));
            gateway::repeat_revocations(restored_vault, later_vault, ended).await?;
        }
        let mut comparison = Comparison { restored: &**restored, later: &*later, ended };
        comparison.revoke_kubeconfigs().await?;
        comparison.revoke_share_links().await?;
        comparison.suspend_accounts().await?;
        comparison.copy_takedowns().await?;
        comparison.remove_bidders().await
    }
}

struct Comparison<'a> {
    restored: &'a dyn Store,
    later: &'a dyn Store,
    ended: &'a mut Vec<String>,
}

impl Comparison<'_> {
    async fn revoke_kubeconfigs(&mut self) -> Result<()> {
        let now = Timestamp::now();
        for entry in list(self.restored, KeyKind::Certificate.prefix()).await? {
            let Some(cluster) = KeyKind::Certificate.cluster_of(&entry.key) else { continue };
            let Some(mut record) = unrevoked_certificate(&entry.value) else { continue };
            if get(self.later, &entry.key).await?.as_ref().and_then(unrevoked_certificate).is_some() {
                continue;
            }
            record.revoked_at = Some(now);
            put(self.restored, entry.key.clone(), json!(record).to_string().into()).await?;
            if now < record.not_after {
                self.ended.push(format!("the kubeconfig {} of {cluster} stays revoked", record.serial));
            }
        }
        // A write of this key revokes all of the account's certificates that are already stored.
        for Entry { key, value, .. } in list(self.later, KeyKind::LastDenied.prefix()).await? {
            let Some(account) = KeyKind::LastDenied.cluster_of(&key) else { continue };
            let exists = get(self.restored, KeyKind::LogicalCluster.key(account)).await?.is_some();
            if exists && get(self.restored, &key).await?.as_ref() != Some(&value) {
                put(self.restored, key.clone(), value).await?;
                self.ended.push(format!("all kubeconfigs of the account {account} stay revoked"));
            }
        }
        Ok(())
    }

    async fn revoke_share_links(&mut self) -> Result<()> {
        for entry in list(self.restored, CLUSTERS).await? {
            let Some(rules) = decode::<Cluster>(&entry.value).and_then(|cluster| cluster.access_rules()) else {
                continue;
            };
            let Some((workspace, name)) = str::from_utf8(&entry.key[CLUSTERS.len()..])?.split_once("/_/") else {
                continue;
            };
            let later_cluster = get(self.later, &entry.key).await?.as_ref().and_then(decode::<Cluster>);
            let later_rules = later_cluster.and_then(|cluster| cluster.access_rules()).unwrap_or_default();
            for credential in rules.credentials {
                if later_rules.credentials.iter().any(|other| other.id == credential.id) {
                    continue;
                }
                let change =
                    Change::RevokeLink { workspace: workspace.to_owned(), cluster: name.to_owned(), id: credential.id };
                change.record(self.restored).await?;
                let label = credential.name;
                self.ended.push(format!("the share link or header secret {label:?} of {name} stays revoked"));
            }
        }
        Ok(())
    }

    async fn suspend_accounts(&mut self) -> Result<()> {
        // This key outlives a deleted account, and suspends one that is created again.
        let suspension = Bytes::from(json!(Denial::Operator).to_string());
        for Entry { key, value, .. } in list(self.later, KeyKind::Denial.prefix()).await? {
            if value == suspension && get(self.restored, &key).await?.is_none() {
                put(self.restored, key, value).await?;
            }
        }
        for entry in list(self.restored, ACCOUNTS).await? {
            let Some(account) = decode::<Workspace>(&entry.value) else { continue };
            let name = account.metadata.name.clone().unwrap_or_default();
            let did = account.did().unwrap_or(&name);
            let later_account = get(self.later, &entry.key).await?.as_ref().and_then(decode::<Workspace>);
            let later_time = later_account.as_ref().and_then(suspended_at);
            let is_suspended = get(self.later, KeyKind::Denial.key(&name)).await?.as_ref() == Some(&suspension);
            let annotations = if is_suspended && matches!(account.denial(), None | Some(Denial::User)) {
                self.ended.push(format!("the account {did} stays suspended"));
                json!({
                    DENIED_ANNOTATION: Denial::Operator.as_str(),
                    SUSPENDED_AT_ANNOTATION: Timestamp::now(),
                    SUSPENSION_REASON_ANNOTATION: later_account.as_ref().and_then(Workspace::suspension_reason),
                })
            } else if later_time.is_some() && later_time != suspended_at(&account) {
                // The account was suspended and resumed, which has ended its sessions.
                self.ended.push(format!("all sessions of {did} stay revoked"));
                json!({SUSPENDED_AT_ANNOTATION: later_time})
            } else {
                continue;
            };
            Change::AnnotateAccount { name, annotations }.record(self.restored).await?;
        }
        Ok(())
    }

    async fn copy_takedowns(&mut self) -> Result<()> {
        for Entry { key, value, .. } in list(self.later, TAKEDOWNS).await? {
            if get(self.restored, &key).await?.as_ref() != Some(&value) {
                put(self.restored, key.clone(), value).await?;
                self.ended.push(format!("the takedown {} applies", String::from_utf8_lossy(&key[TAKEDOWNS.len()..])));
            }
        }
        Ok(())
    }

    async fn remove_bidders(&mut self) -> Result<()> {
        // The entry remains after the last removal, so a state without it has never had the admissions.
        let Some(admissions) = get(self.later, KeyKind::AdmittedBidders.prefix()).await? else { return Ok(()) };
        let removed = admitted_bidders::repeat_removals(self.restored, &admissions).await;
        for name in removed.map_err(anyhow::Error::from_boxed)? {
            self.ended.push(format!("the bidder {name} stays removed"));
        }
        Ok(())
    }
}

fn unrevoked_certificate(value: &Bytes) -> Option<CertificateRecord> {
    let record: CertificateRecord = serde_json::from_slice(value).ok()?;
    record.revoked_at.is_none().then_some(record)
}

fn suspended_at(account: &Workspace) -> Option<&String> {
    account.metadata.annotations.as_ref()?.get(SUSPENDED_AT_ANNOTATION)
}

/// Returns `None` for a damaged object.
fn decode<T: DeserializeOwned>(value: &Bytes) -> Option<T> {
    serde_json::from_value(apiserver::registry::decode_stored(value).ok()??).ok()
}

async fn get(store: &dyn Store, key: impl AsRef<[u8]>) -> Result<Option<Bytes>> {
    Ok(store.get(key.as_ref(), None).await?.map(|entry| entry.value))
}

async fn list(store: &dyn Store, prefix: &str) -> Result<Vec<Entry>> {
    let range = KeyRange::prefix(Bytes::copy_from_slice(prefix.as_bytes()));
    Ok(store.range(&range, RangeOptions::default()).await?.entries)
}

async fn put(store: &dyn Store, key: Bytes, value: Bytes) -> Result<()> {
    store.commit(Txn { conditions: Vec::new(), ops: vec![Op::Put { key, value }] }).await?;
    Ok(())
}
