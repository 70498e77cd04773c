//! Issues, lists and revokes owner certificates: the client certificates with which users administer their clusters.
//!
//! The common name is the user's DID (decentralized identifier). The store has a record for each certificate, and the
//! server rejects an owner certificate without one. Deleting the record of a revoked certificate therefore does not
//! make it valid again. Suspending (denying) an account revokes all certificates issued until then.
//!
//! The credentials that are derived from a workspace's certificate also need its record, and may outlive the
//! certificate. Such a record is therefore kept after the expiry, until its space is needed.
//!
//! The operator's expiring certificates do not count toward a cluster's limit, because scripts request one for each
//! command. Their records are deleted after they expire.

use super::{Accounts, MAX_UPDATE_ATTEMPTS, concurrent_update};
use crate::auth::authentication::certificate;
use crate::concurrency::sessions::Revocation;
use crate::pki::{self, Leaf};
use crate::storage::objects::CommitResult;
use crate::storage::tenancy::{Account, Key, account_denied, decode};
use crate::storage::{meta, no_such_cluster};
use api::account::{CertificateRecord, MemberRole, OWNERS_GROUP, ROOT, is_workspace, owning_account};
use apimachinery::status::ApiError;
use controller_runtime::ClientCredential;
use jiff::Timestamp;
use std::time::Duration;
use store::{Condition, Txn};

/// Maximum number of certificate records per cluster.
const MAX_RECORDS: usize = 500;

impl Accounts {
    /// Issues and records a certificate that makes `did` an administrator of an account's cluster. If `cluster` is
    /// an account ID, the certificate is valid in all workspaces of that account. Without a `lifetime`,
    /// it expires with the cluster's CA. `issued_by` is a label for the record.
    ///
    /// # Errors
    /// 403 if the account is denied, 404 for `root` or a missing cluster, and 429 if it has too many valid certificates.
    pub async fn issue_certificate(
        &self,
        cluster: &str,
        did: &str,
        lifetime: Option<Duration>,
        issued_by: &str,
    ) -> Result<(ClientCredential, CertificateRecord), ApiError> {
        self.issue(cluster, Self::owner_name(did), OWNERS_GROUP, lifetime, issued_by).await
    }

    /// Like [`Self::issue_certificate`], for a member of the account that owns a cluster.
    pub async fn issue_member_certificate(
        &self,
        cluster: &str,
        did: &str,
        role: MemberRole,
        lifetime: Duration,
        issued_by: &str,
    ) -> Result<(ClientCredential, CertificateRecord), ApiError> {
        self.issue(cluster, did, role.group(), Some(lifetime), issued_by).await
    }

    async fn issue(
        &self,
        cluster: &str,
        user: &str,
        group: &str,
        lifetime: Option<Duration>,
        issued_by: &str,
    ) -> Result<(ClientCredential, CertificateRecord), ApiError> {
        let (storage, not_found) = (self.filters.storage(), || no_such_cluster(cluster));
        if cluster == ROOT {
            return Err(not_found());
        }
        let account = owning_account(cluster);
        let cluster_record = storage.logical_cluster(cluster).await?.ok_or_else(not_found)?;
        let now = meta::now();
        let (_, ca_expiry) = describe(&cluster_record.authority.certificate())?;
        let max_lifetime = Duration::try_from(ca_expiry.duration_since(now)).unwrap_or_default();
        let leaf = Leaf {
            common_name: user,
            organisations: &[group.to_owned()],
            names: &[],
            addresses: &[],
            lifetime: lifetime.unwrap_or(Duration::MAX).min(max_lifetime),
        };
        let (der, key) = cluster_record.authority.issue(&leaf).map_err(ApiError::internal)?;
        let credential = ClientCredential { certificate: pki::certificate_pem(&der), key: pki::key_pem(&key) };
        let (serial, not_after) = describe(&der)?;
        let record = CertificateRecord {
            serial,
            issued_by: issued_by.to_owned(),
            created_at: now,
            not_after,
            no_expiry: lifetime.is_none(),
            revoked_at: None,
        };

        let _guard = self.issuing.lock(cluster.to_string()).await;
        let mut existing = storage.certificates(cluster).await?;
        if account.is_none() {
            existing.retain(|other| other.not_after < now || is_limited_in_root(other));
        }
        let mut ops = vec![Key::Certificate { cluster, serial: &record.serial }.put(&record)?];
        let dropped = if account.is_some() || is_limited_in_root(&record) {
            make_room(&existing, now, is_workspace(cluster))?
        } else {
            existing.iter().filter(|other| other.not_after < now).map(|other| other.serial.as_str()).collect()
        };
        // This limits the size of the transaction. Later certificates delete the other expired records.
        let dropped = dropped.into_iter().rev().take(MAX_RECORDS);
        ops.extend(dropped.map(|serial| Key::Certificate { cluster, serial }.delete()));
        for _ in 0..MAX_UPDATE_ATTEMPTS {
            let mut conditions = Vec::new();
            if let Some(account) = account {
                let entry = storage.tenancy_entry(Key::Account { account }).await?.ok_or_else(not_found)?;
                if decode::<Account>(&entry)?.denied {
                    return Err(account_denied());
                }
                // A suspension revokes only the certificates that were stored before it. Commit only if the account is
                // unchanged since the check above, so that a concurrent suspension cannot miss this certificate.
                conditions.push((entry.key, Condition::ModifiedAt(entry.modified)));
            }
            let txn = Txn { conditions, ops: ops.clone() };
            if let CommitResult::Done(_) = storage.commit(&cluster_record, txn).await? {
                return Ok((credential, record));
            }
        }
        Err(concurrent_update())
    }

    /// Lists a cluster's unexpired certificates, including revoked ones, oldest first.
    pub async fn certificates(&self, cluster: &str) -> Result<Vec<CertificateRecord>, ApiError> {
        let (mut records, now) = (self.filters.storage().certificates(cluster).await?, meta::now());
        records.retain(|record| record.not_after >= now);
        Ok(records)
    }

    /// Like [`Self::certificates`], and includes the expired ones that still have a record.
    pub async fn certificate_records(&self, cluster: &str) -> Result<Vec<CertificateRecord>, ApiError> {
        self.filters.storage().certificates(cluster).await
    }

    /// Revokes the certificates of a cluster that have the label `issued_by`, and returns how many were valid. This
    /// includes expired ones, because credentials that are derived from them may still be valid.
    pub async fn revoke_certificates_issued_by(&self, cluster: &str, issued_by: &str) -> Result<usize, ApiError> {
        let (mut records, now) = (self.filters.storage().certificates(cluster).await?, meta::now());
        records.retain(|record| record.revoked_at.is_none() && record.issued_by == issued_by);
        for record in &records {
            self.revoke_certificate(cluster, &record.serial).await?;
        }
        Ok(records.iter().filter(|record| record.not_after >= now).count())
    }

    /// Revokes a certificate, then ends its open requests. Idempotent. Returns false if the cluster has no such record.
    pub async fn revoke_certificate(&self, cluster: &str, serial: &str) -> Result<bool, ApiError> {
        let (storage, serial) = (self.filters.storage(), serial.to_ascii_lowercase());
        let Some(cluster_record) = storage.logical_cluster(cluster).await? else { return Ok(false) };
        let Some(mut record) = storage.certificate(cluster, &serial).await? else { return Ok(false) };
        record.revoked_at.get_or_insert_with(meta::now);
        let txn =
            Txn { conditions: Vec::new(), ops: vec![Key::Certificate { cluster, serial: &serial }.put(&record)?] };
        storage.commit_detached(&cluster_record, txn, None, Some(Revocation::Certificate(serial))).await?;
        Ok(true)
    }
}

/// Whether a certificate of a cluster in `root` counts toward [`MAX_RECORDS`]. The label of a member's or a token's
/// certificate has several words, and that of an owner's is the ID of a session.
fn is_limited_in_root(record: &CertificateRecord) -> bool {
    record.no_expiry || record.issued_by.contains(' ')
}

/// Returns the serial number and the expiry of a certificate.
fn describe(der: &[u8]) -> Result<(String, Timestamp), ApiError> {
    certificate::serial_and_expiry(der).ok_or_else(|| ApiError::internal("a certificate cannot be parsed"))
}

/// Returns the serial numbers of the records to delete before one is added: the expired ones and, if the cluster is
/// still at its limit, the oldest revoked one. With `keeps_expired`, an expired record that is not revoked is deleted
/// only as the last resort. Fails with 429 if no space can be freed.
fn make_room(records: &[CertificateRecord], now: Timestamp, keeps_expired: bool) -> Result<Vec<&str>, ApiError> {
    let is_unneeded =
        |record: &&CertificateRecord| record.not_after < now && (!keeps_expired || record.revoked_at.is_some());
    let (mut dropped, kept): (Vec<_>, Vec<_>) = records.iter().partition(is_unneeded);
    if kept.len() >= MAX_RECORDS {
        let message = format!("the cluster has its maximum of {MAX_RECORDS} valid kubeconfigs; revoke one");
        let revoked = kept.iter().find(|record| record.revoked_at.is_some());
        let oldest = revoked.or_else(|| kept.iter().find(|record| record.not_after < now)).copied();
        dropped.push(oldest.ok_or_else(|| ApiError::new(429, "TooManyRequests", message))?);
    }
    Ok(dropped.into_iter().map(|record| record.serial.as_str()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_expired_and_revoked_records_are_dropped() {
        let now = meta::now();
        let valid =
            |serial: usize| CertificateRecord { serial: serial.to_string(), not_after: now, ..Default::default() };
        let mut records: Vec<_> = (0..MAX_RECORDS).map(valid).collect();
        assert!(make_room(&records[1..], now, false).unwrap().is_empty());
        assert_eq!(make_room(&records, now, false).unwrap_err().code, 429);
        records[7].revoked_at = Some(now);
        assert_eq!(make_room(&records, now, false).unwrap(), ["7"]);
        records[9].not_after = Timestamp::UNIX_EPOCH;
        assert_eq!(make_room(&records, now, false).unwrap(), ["9"]);

        assert!(make_room(&records[1..], now, true).unwrap().is_empty());
        assert_eq!(make_room(&records, now, true).unwrap(), ["7"]);
        records[7].revoked_at = None;
        assert_eq!(make_room(&records, now, true).unwrap(), ["9"]);
    }
}
