//! Decides who may change the access of a cluster, and who may open a copy.
//!
//! Any caller may make a new cluster or a preview private. Only the owner and the cluster's admins may make a permanent
//! cluster private. To make data public, allow outbound connections or run CronJobs, whether in the cluster itself or in
//! a fork, a member must be its admin, and a token needs that [`Opening`].

use crate::auth::Caller;
use crate::cluster::name_of;
use crate::permissions::Opening;
use crate::{ErrorKind, Result};
use api::Cluster;
use api::access::AccessMode;
use api::account::MemberRole;
use deploy::isolation;

impl Caller {
    /// Returns the mode of a new cluster that has an expiry and is no copy, or `None` for the default.
    pub(crate) async fn access_of_expiring(&self, requested: Option<AccessMode>) -> Result<Option<AccessMode>> {
        if !self.requires_private_previews().await? {
            return Ok(requested);
        }
        if requested == Some(AccessMode::Public) {
            if let Some(permissions) = self.permissions() {
                permissions.check_opening(Opening::Public)?;
            }
            if let Some(member) = &self.member {
                member.check_account(MemberRole::Admin)?;
            }
        }
        Ok(requested.or(Some(AccessMode::Private)))
    }

    /// Checks that the caller may give these settings to the data of `cluster`, in the cluster itself or in a new fork.
    pub(crate) fn check_openings(
        &self,
        cluster: &Cluster,
        access: Option<AccessMode>,
        isolation: isolation::Change,
    ) -> Result<()> {
        let isolation::Change { outbound, suspend_cron_jobs } = isolation.openings();
        let requested = [
            (access == Some(AccessMode::Public)).then_some(Opening::Public),
            outbound.map(|_| Opening::Outbound),
            suspend_cron_jobs.map(|_| Opening::CronJobs),
        ];
        for opening in requested.into_iter().flatten() {
            if let Some(permissions) = self.permissions() {
                permissions.check_opening(opening)?;
            }
            self.check_cluster_admin(cluster)?;
        }
        Ok(())
    }

    /// Checks that the caller may give an existing cluster the `requested` mode.
    pub(crate) fn check_access_change(&self, cluster: &Cluster, requested: Option<AccessMode>) -> Result<()> {
        match requested {
            Some(AccessMode::Private) => self.check_may_restrict(cluster),
            Some(AccessMode::Public) if cluster.is_private() => {
                self.check_openings(cluster, requested, isolation::Change::default())?;
                self.check_token_reaches(cluster)
            }
            _ => Ok(()),
        }
    }

    /// Checks that the caller may apply `change` to an existing cluster.
    pub(crate) fn check_isolation_change(&self, cluster: &Cluster, change: isolation::Change) -> Result<()> {
        if change == isolation::Change::default() {
            return Ok(());
        }
        self.check_openings(cluster, None, change)?;
        self.check_token_reaches(cluster)
    }

    pub(super) async fn requires_private_previews(&self) -> Result<bool> {
        self.gateway.control_plane.requires_private_previews(&self.account).await
    }

    /// A caller who cannot undo the change must not take a site offline.
    fn check_may_restrict(&self, cluster: &Cluster) -> Result<()> {
        if cluster.is_private() || !deploy::access::is_permanent(cluster) {
            return Ok(());
        }
        let name = name_of(cluster);
        if self.permissions().is_some() {
            return Err(ErrorKind::Forbidden.with(format!(
                "cluster {name:?} is public and permanent, and no token can make it private; omit the access, or run \
                 `cluster update {name} --access private` with a login"
            )));
        }
        self.check_cluster_admin(cluster)
    }

    /// A permanent cluster can serve production, even if it was created as a copy.
    fn check_token_reaches(&self, cluster: &Cluster) -> Result<()> {
        if self.permissions().is_none() || !deploy::access::is_permanent(cluster) {
            return Ok(());
        }
        let name = name_of(cluster);
        Err(ErrorKind::Forbidden.with(format!(
            "cluster {name:?} is permanent, and no token can change what it admits or reaches; run `cluster update \
             {name}` with a login"
        )))
    }

    fn check_cluster_admin(&self, cluster: &Cluster) -> Result<()> {
        match &self.member {
            Some(member) => member.check_cluster(name_of(cluster), Some(cluster), MemberRole::Admin),
            None => Ok(()),
        }
    }
}
