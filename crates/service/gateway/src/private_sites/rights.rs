//! Decides which access mode a caller may choose.
//!
//! A caller who can create a cluster or deploy to it may make it private. Only the owner and the cluster's admins may make
//! its data public, whether in the cluster itself or in a fork.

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
        let is_preview = source.is_some() || has_expiry;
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
        if requested != Some(AccessMode::Public) {
            return Ok(());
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

    fn check_may_publish(&self, cluster: &Cluster) -> Result<()> {
        if !cluster.is_private() {
            return Ok(());
        }
        let name = name_of(cluster);
        if self.permissions().is_some() {
            let message = format!("cluster {name:?} is private, and no token can make it or a fork of it public");
            return Err(ErrorKind::Forbidden.with(message));
        }
        match &self.member {
            Some(member) => member.check_cluster(name, Some(cluster), MemberRole::Admin),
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
