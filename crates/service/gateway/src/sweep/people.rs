//! Revokes the remaining access of people whom the policy, or their last sign-in at their issuer, no longer admits.
//!
//! The gateway refuses their sessions and tokens at each request, and the certificates of a person from an issuer expire
//! with the sign-in. That leaves open kubectl streams, credentials that are derived from a workspace's certificate, and
//! certificates that outlast a change of the rules. This sweep denies no account, so an outage of an issuer stops no cluster.

use super::credentials::page_prefixes;
use super::isolate;
use crate::issuers::AccessLevel;
use crate::service::Gateway;
use crate::{Account, ErrorKind, Result};
use api::Cluster;
use api::account::CertificateRecord;
use atproto::Did;
use jiff::Timestamp;
use std::time::Duration;

/// Limits the load on the vault and the store.
const VISIT_INTERVAL: Duration = Duration::from_millis(10);

pub(super) async fn revoke_lapsed(gateway: &Gateway) -> Result<()> {
    for did in gateway.control_plane.owned_account_dids().await? {
        if did.is_from_issuer() || !gateway.policy.rules().policy.anyone {
            isolate(did.as_str(), visit(gateway, &did)).await;
            tokio::time::sleep(VISIT_INTERVAL).await;
        }
    }
    Ok(())
}

async fn visit(gateway: &Gateway, did: &Did) -> Result<()> {
    let Some(account) = gateway.control_plane.account(did).await? else { return Ok(()) };
    // The policy may ask the server of a voucher, for which the lock must not be held.
    if !gateway.owns(did).await? || (!did.is_from_issuer() && !is_refused(gateway, &account).await) {
        return Ok(());
    }
    let _lock = gateway.lock_account(did).await;
    let level = if did.is_from_issuer() { gateway.policy.people.access_level(did).await? } else { AccessLevel::None };
    if level == AccessLevel::Sessions {
        return Ok(());
    }
    // The sessions of an atproto account are refused at each request, and work again if it is admitted again.
    if level == AccessLevel::None && did.is_from_issuer() {
        for session in gateway.sessions.list(did).await? {
            gateway.sessions.delete(&session).await?;
        }
    }
    if level < AccessLevel::Tokens {
        for record in gateway.control_plane.certificate_records(&account, None).await? {
            if record.revoked_at.is_none() {
                gateway.control_plane.revoke_workspace_kubeconfigs(&account, &record.issued_by).await?;
            }
        }
    }
    // While the person is admitted, an unexpired certificate can belong to a token that still works.
    let expired_before = if level == AccessLevel::None { Timestamp::MAX } else { Timestamp::now() };
    for cluster in gateway.clusters_of(&account).await? {
        revoke_certificates(gateway, &account, &cluster, did, expired_before).await?;
        // The gateway refuses the account's members too.
        if level == AccessLevel::None {
            gateway.revoke_issued(&cluster, CertificateRecord::MEMBER_PREFIX).await?;
        }
    }
    for membership in gateway.sessions.memberships_of(did).await? {
        let Some(owner) = gateway.control_plane.account(&membership.owner).await? else { continue };
        for cluster in gateway.clusters_of(&owner).await? {
            revoke_certificates(gateway, &owner, &cluster, did, expired_before).await?;
        }
    }
    Ok(())
}

/// An outage of a resolver or of a voucher's server is no refusal.
async fn is_refused(gateway: &Gateway, account: &Account) -> bool {
    let decision = gateway.policy.check(&account.did, account.handle.as_ref()).await;
    decision.is_err_and(|error| error.kind == ErrorKind::Forbidden)
}

/// Revokes the certificates of `did`, which also ends their open streams.
async fn revoke_certificates(
    gateway: &Gateway,
    owner: &Account,
    cluster: &Cluster,
    did: &Did,
    expired_before: Timestamp,
) -> Result<()> {
    for record in gateway.control_plane.certificate_records(owner, Some(cluster)).await? {
        let holder = record.member().unwrap_or(owner.did.as_str());
        if record.revoked_at.is_none() && holder == did.as_str() && record.not_after < expired_before {
            gateway.control_plane.revoke_certificate(cluster, &record.serial).await?;
            tracing::info!(%did, serial = record.serial, "revoked a kubeconfig whose holder is no longer admitted");
        }
    }
    Ok(())
}

/// Deletes expired invitations, and the people whose accounts were deleted. No replica owns those, so the leader does it.
pub(super) async fn delete_stale_entries(gateway: &Gateway) -> Result<()> {
    let max_accounts = gateway.policy.rules().max_accounts;
    for prefix in page_prefixes(max_accounts) {
        for path in gateway.policy.people.paths(&prefix).await? {
            isolate(&path, delete_if_orphaned(gateway, &path)).await;
        }
        for path in gateway.sessions.invitation_paths(&prefix).await? {
            isolate(&path, delete_if_expired(gateway, &path)).await;
        }
    }
    Ok(())
}

async fn delete_if_orphaned(gateway: &Gateway, path: &str) -> Result<()> {
    let Some((person, version)) = gateway.policy.people.read(path).await? else { return Ok(()) };
    if gateway.control_plane.account(&person.did).await?.is_none() {
        gateway.policy.people.delete(path, version).await?;
    }
    Ok(())
}

async fn delete_if_expired(gateway: &Gateway, path: &str) -> Result<()> {
    let Some(invitation) = gateway.sessions.invitation_at(path).await? else { return Ok(()) };
    if invitation.expires_at <= Timestamp::now() {
        gateway.sessions.delete_invitation(&invitation).await?;
    }
    Ok(())
}
