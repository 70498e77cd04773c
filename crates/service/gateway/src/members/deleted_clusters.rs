//! Keeps the grants for deleted clusters, and applies revocations to those clusters.
//!
//! A grant for a deleted cluster is *dormant*: it is stored, but it gives no right and is not listed. It applies again if
//! the cluster returns from the files that the server keeps. The sweep deletes it once those files are gone.

use super::removal::{Disposal, Removal};
use super::report::Report;
use super::{FIRST_CREATED_AT_ANNOTATION, Grant, LockedAccount, Membership};
use crate::service::Gateway;
use crate::{Account, AccountDirectory, ErrorKind, Result};
use api::Cluster;
use api::account::MemberRole;
use atproto::Did;

/// The server keeps as many deleted clusters for an account.
const MAX_DORMANT_GRANTS: usize = 100;

fn is_in_scope(grant: &Grant, scope: Option<&str>) -> bool {
    scope.is_none() || grant.cluster_name() == scope
}

impl<C: AccountDirectory + ?Sized> Gateway<C> {
    /// Stores a membership, and keeps its stored dormant grants. The caller holds the lock of the owner's account.
    pub(crate) async fn save_with_dormant_grants(&self, membership: &Membership, clusters: &[Cluster]) -> Result<()> {
        let stored = self.sessions.membership(&membership.owner, &membership.member).await?;
        let mut dormant = stored.map(|stored| stored.grants).unwrap_or_default();
        dormant.retain(|grant| grant.is_dormant(clusters));
        dormant.sort_by_key(|grant| std::cmp::Reverse(grant.created_at));
        dormant.truncate(MAX_DORMANT_GRANTS);
        let mut complete = membership.clone();
        complete.grants.extend(dormant);
        self.sessions.save_membership(&complete).await
    }

    /// Forgets the grants for the clusters that neither exist nor can return.
    pub(crate) async fn forget_purged_clusters(&self, owner: &Account, membership: &mut Membership) -> Result<()> {
        let mut clusters = self.clusters_of(owner).await?;
        if !membership.grants.iter().any(|grant| grant.is_dormant(&clusters)) {
            return Ok(());
        }
        let mut kept_names = Vec::new();
        if let Some(transfers) = &self.options.transfers {
            kept_names.extend(transfers.list_deleted(owner, None).await?.into_iter().map(|kept| kept.cluster));
        }
        // A restore publishes a cluster and then purges its files, so both lists lack one that returned between them.
        clusters.extend(self.clusters_of(owner).await?);
        let is_kept = |grant: &Grant| kept_names.iter().any(|name| grant.cluster_name() == Some(name.as_str()));
        membership.grants.retain(|grant| !grant.is_dormant(&clusters) || is_kept(grant));
        Ok(())
    }
}

impl LockedAccount<'_> {
    /// Keeps the share links and header secrets of `author`, or all of them, from returning with a deleted cluster.
    /// Fails if a restore that was running meanwhile may have missed that.
    pub(crate) async fn revoke_in_deleted_clusters(&self, author: Option<&Did>, scope: Option<&str>) -> Result<()> {
        let is_restoring = self.record_revocation(author, scope).await?;
        let is_new = |cluster: &Cluster| self.clusters.iter().all(|known| known.metadata.uid != cluster.metadata.uid);
        let has_returned = |cluster: &Cluster| {
            let annotations = cluster.metadata.annotations.as_ref();
            annotations.is_some_and(|annotations| annotations.contains_key(FIRST_CREATED_AT_ANNOTATION))
        };
        let clusters = self.gateway.clusters_of(self.account).await?;
        if is_restoring || clusters.iter().any(|cluster| is_new(cluster) && has_returned(cluster)) {
            return Err(ErrorKind::Conflict.with("a deleted cluster is being restored; try again"));
        }
        Ok(())
    }

    /// Returns whether one of the deleted clusters is being restored.
    async fn record_revocation(&self, author: Option<&Did>, scope: Option<&str>) -> Result<bool> {
        let Some(transfers) = &self.gateway.options.transfers else { return Ok(false) };
        transfers.revoke_in_deleted(self.account, author.map(Did::as_str), scope).await
    }

    /// Whether `member` has a grant for a deleted cluster with this name.
    pub(crate) async fn has_dormant_grant(&self, member: &Did, scope: Option<&str>) -> Result<bool> {
        let stored = self.gateway.sessions.membership(&self.account.did, member).await?;
        let grants = stored.map(|stored| stored.grants).unwrap_or_default();
        Ok(grants.iter().any(|grant| grant.is_dormant(&self.clusters) && is_in_scope(grant, scope)))
    }

    /// Deletes the dormant grants that `is_selected` accepts, and returns their holders.
    pub(crate) async fn remove_dormant_grants(
        &self,
        scope: Option<&str>,
        is_selected: impl Fn(&Did, &Grant) -> bool,
        report: &mut Report,
    ) -> Result<Vec<Did>> {
        let mut holders = Vec::new();
        for mut membership in self.gateway.sessions.members(self.account).await? {
            let ends = |grant: &mut Grant| {
                grant.is_dormant(&self.clusters) && is_in_scope(grant, scope) && is_selected(&membership.member, grant)
            };
            let ended: Vec<Grant> = membership.grants.extract_if(.., ends).collect();
            if !ended.is_empty() {
                self.gateway.sessions.save_membership(&membership).await?;
                report.revoked.extend(ended.iter().map(|grant| membership.entry(grant)));
                holders.push(membership.member);
            }
        }
        Ok(holders)
    }

    /// Ends what the member of `removal` has created in the deleted clusters.
    pub(super) async fn settle_deleted_clusters(
        &self,
        removal: &Removal,
        disposal: Disposal,
        report: &mut Report,
    ) -> Result<()> {
        if removal.membership.role(None) == Some(MemberRole::Admin) {
            return Ok(());
        }
        let scope = removal.scope.as_deref();
        // Each further element has lost a grant, so the loop ends.
        let mut authors = vec![removal.membership.member.clone()];
        while let Some(author) = authors.pop() {
            if removal.previous.is_some() {
                // A restore must not delay a removal, and the proxy refuses the credentials of a former administrator.
                self.record_revocation(Some(&author), scope).await?;
            } else {
                self.revoke_in_deleted_clusters(Some(&author), scope).await?;
            }
            let ends = |holder: &Did, grant: &Grant| {
                let is_removable = disposal == Disposal::RevokeWithMembers && !grant.has_earlier_author;
                let is_own_grant = *holder == author && removal.was_account_admin();
                grant.created_by.as_ref() == Some(&author) && (is_own_grant || is_removable)
            };
            let holders = self.remove_dormant_grants(scope, ends, report).await?;
            authors.extend(holders);
        }
        Ok(())
    }
}
