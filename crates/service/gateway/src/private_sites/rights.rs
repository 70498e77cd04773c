//! Decides which access mode a caller may choose.
//!
//! Any caller may make a new cluster or a preview private. Only the owner and the cluster's admins may make a permanent
//! cluster private, or make private data public, whether in the cluster itself or in a fork.

use crate::auth::Caller;
use crate::cluster::name_of;
use crate::{Error, ErrorKind, Result};
use api::Cluster;
use api::access::AccessMode;
use api::account::MemberRole;

impl Caller {
    /// Returns the mode of a new cluster, or `None` if it has that of its `source`, or else is public.
    pub(crate) async fn access_of_new(
        &self,
        requested: Option<AccessMode>,
        source: Option<&Cluster>,
        has_expiry: bool,
    ) -> Result<Option<AccessMode>> {
        let wants_public = requested == Some(AccessMode::Public);
        let is_preview = deploy::access::policy_applies(source.is_some(), has_expiry);
        if is_preview && self.requires_private_previews().await? {
            return if wants_public { Err(preview_must_be_private()) } else { Ok(Some(AccessMode::Private)) };
        }
        if wants_public && let Some(source) = source {
            self.check_may_publish(source)?;
        }
        Ok(requested)
    }

    /// Checks that the caller may give an existing cluster the `requested` mode.
    pub(crate) async fn check_access_change(&self, cluster: &Cluster, requested: Option<AccessMode>) -> Result<()> {
        let Some(mode) = requested else { return Ok(()) };
        if mode == AccessMode::Private {
            return self.check_may_restrict(cluster);
        }
        self.check_may_publish(cluster)?;
        if deploy::access::counts_as_preview(cluster) && self.requires_private_previews().await? {
            return Err(preview_must_be_private());
        }
        Ok(())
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

    fn check_may_publish(&self, cluster: &Cluster) -> Result<()> {
        if !cluster.is_private() {
            return Ok(());
        }
        let name = name_of(cluster);
        if self.permissions().is_some() {
            let message = format!("cluster {name:?} is private, and no token can make it or a fork of it public");
            return Err(ErrorKind::Forbidden.with(message));
        }
        self.check_cluster_admin(cluster)
    }

    fn check_cluster_admin(&self, cluster: &Cluster) -> Result<()> {
        match &self.member {
            Some(member) => member.check_cluster(name_of(cluster), Some(cluster), MemberRole::Admin),
            None => Ok(()),
        }
    }
}

fn preview_must_be_private() -> Error {
    ErrorKind::Forbidden.with(
        "this account requires that its forks and its clusters with an expiry are private; omit the access, or ask an \
         admin of the account to change its policy",
    )
}
