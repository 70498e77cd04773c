//! Lets an account's owner share the account, or single clusters, with other accounts.
//!
//! A *member* calls the gateway with their own credential, and selects the owner's account for the request. A *grant*
//! gives them a role in the whole account or in one cluster.

mod credentials;
mod deleted_clusters;
pub(crate) mod removal;
pub(crate) mod report;
pub(crate) mod rights;
pub(crate) mod selection;

use self::report::Entry;
use crate::cluster::name_of;
use crate::control_plane::AccountDirectory;
use crate::issuers::AccessLevel;
use crate::service::Gateway;
use crate::{Account, Error, ErrorKind, Result};
use api::Cluster;
use api::account::{CertificateRecord, MemberRole};
use async_trait::async_trait;
use atproto::{Did, Handle, Secret};
use controller_runtime::Transport;
use jiff::Timestamp;
use runtime::KeyedGuard;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// The annotation of a deleted cluster that has returned with its members. It has the time of the first creation.
pub const FIRST_CREATED_AT_ANNOTATION: &str = "socialweb.computer/first-created-at";

/// The component that lets members use a cluster under their own DID.
#[async_trait]
pub trait MemberAccess: Send + Sync + 'static {
    /// Returns a transport that acts as a member, and is confined to `cluster`.
    fn transport(&self, cluster: &Cluster, member: &Did, role: MemberRole) -> Arc<dyn Transport>;

    /// Issues a recorded certificate for a member, and returns its kubeconfig.
    async fn issue_kubeconfig(
        &self,
        cluster: &Cluster,
        member: &Did,
        role: MemberRole,
        lifetime: Duration,
        issued_by: &str,
    ) -> Result<(Secret, CertificateRecord)>;
}

/// The grants of one member in one account.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Membership {
    /// A member who is removed and added again has another ID, so their earlier registry tokens stay invalid.
    pub(crate) id: String,
    pub(crate) owner: Did,
    /// The owner's `session_epoch` at the first grant. The membership does not apply to an account that is created again.
    pub(crate) owner_epoch: String,
    pub(crate) member: Did,
    /// The member's handle when the last grant was added.
    pub(crate) handle: Option<Handle>,
    pub(crate) grants: Vec<Grant>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Grant {
    pub(crate) role: MemberRole,
    /// `None` for the whole account.
    pub(crate) cluster: Option<GrantedCluster>,
    pub(crate) created_at: Timestamp,
    /// The member who added the grant, unless the owner did.
    pub(crate) created_by: Option<Did>,
    /// Set if `created_by` has only changed the role in a grant of another author.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_earlier_author: bool,
}

/// A later cluster with the same name has another UID, and is not shared.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GrantedCluster {
    pub(crate) name: String,
    pub(crate) uid: String,
    /// A deleted cluster that is restored from a backup has its former UID, but another creation time.
    #[serde(rename = "createdAt")]
    created_at: Option<Timestamp>,
}

impl GrantedCluster {
    pub(crate) fn of(cluster: &Cluster) -> Self {
        Self {
            name: name_of(cluster).to_owned(),
            uid: cluster.metadata.uid.clone().unwrap_or_default(),
            created_at: first_creation_time(cluster),
        }
    }

    pub(crate) fn matches(&self, cluster: &Cluster) -> bool {
        let has_same_creation = self.created_at.is_none() || self.created_at == first_creation_time(cluster);
        cluster.metadata.uid.as_ref() == Some(&self.uid) && has_same_creation
    }
}

/// Returns the time that, together with the UID, identifies a cluster in its members' grants.
pub fn first_creation_time(cluster: &Cluster) -> Option<Timestamp> {
    let annotations = cluster.metadata.annotations.as_ref();
    if let Some(time) = annotations.and_then(|annotations| annotations.get(FIRST_CREATED_AT_ANNOTATION)) {
        return time.parse().ok();
    }
    cluster.metadata.creation_timestamp.as_ref().map(|time| time.0)
}

impl Grant {
    /// Replaces the grant with a later one for the same cluster.
    pub(crate) fn replace_with(&mut self, later: Self) {
        let has_other_author = self.has_earlier_author || self.created_by != later.created_by;
        *self = Self { has_earlier_author: has_other_author && later.created_by.is_some(), ..later };
    }

    /// Whether the grant applies to the cluster with this UID or, for `None`, to the whole account.
    pub(crate) fn covers(&self, uid: Option<&str>) -> bool {
        self.cluster.as_ref().is_none_or(|cluster| Some(cluster.uid.as_str()) == uid)
    }

    /// Whether the grant is for a deleted cluster. `clusters` must be all of the owner's.
    pub(crate) fn is_dormant(&self, clusters: &[Cluster]) -> bool {
        self.cluster.as_ref().is_some_and(|granted| !clusters.iter().any(|cluster| granted.matches(cluster)))
    }

    pub(crate) fn cluster_name(&self) -> Option<&str> {
        self.cluster.as_ref().map(|cluster| cluster.name.as_str())
    }
}

impl Membership {
    /// Returns a membership without grants.
    pub(crate) fn new(owner: &Account, member: Did) -> Self {
        Self {
            id: atproto::random_token(),
            owner: owner.did.clone(),
            owner_epoch: owner.session_epoch.clone(),
            member,
            handle: None,
            grants: Vec::new(),
        }
    }

    /// Adds a grant, unless one for the same cluster has that role or a higher one.
    pub(crate) fn raise(&mut self, grant: Grant) {
        match self.grants.iter().position(|other| other.cluster_name() == grant.cluster_name()) {
            Some(index) if self.grants[index].role >= grant.role => {}
            Some(index) => self.grants[index].replace_with(grant),
            None => self.grants.push(grant),
        }
    }

    /// The role in the cluster with this UID or, for `None`, in the whole account.
    pub(crate) fn role(&self, uid: Option<&str>) -> Option<MemberRole> {
        self.grants.iter().filter(|grant| grant.covers(uid)).map(|grant| grant.role).max()
    }

    /// Whether this is a later state of `earlier` in which no role is lower, and no shared cluster is gone.
    pub(crate) fn includes(&self, earlier: &Self) -> bool {
        let is_kept =
            |grant: &Grant| self.role(grant.cluster.as_ref().map(|cluster| cluster.uid.as_str())) >= Some(grant.role);
        self.id == earlier.id && earlier.grants.iter().all(is_kept)
    }

    /// Describes one of the grants.
    pub(crate) fn entry(&self, grant: &Grant) -> Entry {
        let name = self.handle.as_ref().map_or(self.member.as_str(), Handle::as_str);
        Entry::new("Member", name, grant.cluster_name())
    }

    /// Forgets the grants for the clusters that are not among `clusters`, which must be all of the owner's.
    pub(crate) fn retain_clusters(&mut self, clusters: &[Cluster]) {
        self.grants.retain(|grant| !grant.is_dormant(clusters));
    }
}

/// An account whose lock is held, so that it gets no new member, kubeconfig or other credential meanwhile.
pub(crate) struct LockedAccount<'a> {
    gateway: &'a Gateway,
    account: &'a Account,
    /// The clusters that members can use.
    pub(crate) clusters: Vec<Cluster>,
    _lock: KeyedGuard<Did>,
}

impl<'a> LockedAccount<'a> {
    pub(crate) async fn new(gateway: &'a Gateway, account: &'a Account) -> Result<Self> {
        let lock = gateway.lock_account(&account.did).await;
        Ok(Self { gateway, account, clusters: gateway.clusters_of(account).await?, _lock: lock })
    }

    pub(crate) async fn members(&self) -> Result<Vec<Membership>> {
        self.gateway.members_in(self.account, &self.clusters).await
    }

    /// Stores a membership, and makes the account's open streams check their access again.
    pub(crate) async fn save(&self, membership: &Membership) -> Result<()> {
        self.gateway.save_with_dormant_grants(membership, &self.clusters).await?;
        self.gateway.sign_outs.acquire(self.account.did.clone()).value().notify_waiters();
        Ok(())
    }

    /// Releases the lock, and returns the clusters.
    pub(crate) fn unlock(self) -> Vec<Cluster> {
        self.clusters
    }
}

/// A caller who uses the account of another.
pub(crate) struct Member {
    /// The member's own account.
    pub(crate) account: Account,
    pub(crate) membership: Membership,
    /// The role that the route needs in each cluster that it uses.
    pub(crate) needed: MemberRole,
    pub(crate) access: Arc<dyn MemberAccess>,
}

impl Member {
    /// Whether the route may use the cluster with this UID.
    pub(crate) fn reaches(&self, uid: Option<&str>) -> bool {
        self.membership.role(uid) >= Some(self.needed)
    }

    /// The role with which the member acts in a cluster that the route has found.
    pub(crate) fn role_in(&self, cluster: &Cluster) -> MemberRole {
        self.membership.role(cluster.metadata.uid.as_deref()).unwrap_or(MemberRole::View)
    }

    pub(crate) fn transport(&self, cluster: &Cluster) -> Arc<dyn Transport> {
        self.access.transport(cluster, &self.account.did, self.role_in(cluster))
    }

    /// Requires a role in the whole account.
    pub(crate) fn check_account(&self, needed: MemberRole) -> Result<()> {
        if self.membership.role(None) >= Some(needed) { Ok(()) } else { Err(lacks_role(needed, "the whole account")) }
    }

    /// Requires a role in the cluster `name`. The error does not tell whether the cluster exists.
    pub(crate) fn check_cluster(&self, name: &str, cluster: Option<&Cluster>, needed: MemberRole) -> Result<()> {
        let uid = cluster.and_then(|cluster| cluster.metadata.uid.as_deref());
        if self.membership.role(uid) >= Some(needed) {
            return Ok(());
        }
        Err(lacks_role(needed, &format!("the cluster {name:?}")))
    }
}

fn lacks_role(role: MemberRole, scope: &str) -> Error {
    let role = role.as_str();
    Error::role_required(format!("a member needs the role {role} in {scope} for this; ask the account's owner"))
}

/// The prefix of `issued_by` in the records of a member's certificates. The session's ID follows it.
pub(crate) fn issuer_prefix(member: &Did) -> String {
    format!("{}{member} ", CertificateRecord::MEMBER_PREFIX)
}

impl<C: AccountDirectory + ?Sized> Gateway<C> {
    /// Lists all clusters that the gateway serves for an account, whatever the caller's role.
    #[expect(
        clippy::disallowed_methods,
        reason = "a full budget must not block a revocation; an account has few clusters"
    )]
    pub(crate) async fn clusters_of(&self, account: &Account) -> Result<Vec<Cluster>> {
        Ok(self.control_plane.workspace_client(account).list("", &Default::default()).await?)
    }
}

impl Gateway {
    /// Lists the members who have a grant for the account or for one of `clusters`.
    pub(crate) async fn members_in(&self, account: &Account, clusters: &[Cluster]) -> Result<Vec<Membership>> {
        let mut members = self.sessions.members(account).await?;
        members.iter_mut().for_each(|membership| membership.retain_clusters(clusters));
        members.retain(|membership| !membership.grants.is_empty());
        Ok(members)
    }

    /// Returns the owner's account and a membership in it. The error tells a stranger nothing about that account.
    pub(crate) async fn membership(&self, owner: &Did, member: &Did) -> Result<(Account, Membership)> {
        let not_a_member = || {
            ErrorKind::Forbidden
                .with(format!("you are not a member of {owner}; ask its owner, or switch back to your own account"))
        };
        let mut membership = self.sessions.membership(owner, member).await?.ok_or_else(not_a_member)?;
        let account = self.control_plane.account(owner).await?;
        let account = account.filter(|account| account.has_had_epoch(&membership.owner_epoch) && !account.deleting);
        let account = account.ok_or_else(not_a_member)?;
        if self.control_plane.denial(owner).await?.is_some() {
            return Err(ErrorKind::Forbidden.with(format!(
                "the account {owner} is suspended, or its owner has signed out everywhere; your role applies again \
                 when the owner can use it"
            )));
        }
        if membership.grants.iter().any(|grant| grant.cluster.is_some()) {
            membership.retain_clusters(&self.clusters_of(&account).await?);
        }
        if membership.grants.is_empty() {
            return Err(not_a_member());
        }
        self.policy.check_level(owner, account.handle.as_ref(), AccessLevel::Members).await?;
        Ok((account, membership))
    }

    /// Revokes the valid certificates of a cluster whose `issued_by` starts with `prefix`. Returns their number.
    pub(crate) async fn revoke_issued(&self, cluster: &Cluster, prefix: &str) -> Result<usize> {
        let mut records = self.control_plane.certificates(cluster).await?;
        records.retain(|record| record.revoked_at.is_none() && record.issued_by.starts_with(prefix));
        for record in &records {
            self.control_plane.revoke_certificate(cluster, &record.serial).await?;
        }
        Ok(records.len())
    }

    /// Revokes the kubeconfigs that `member` has for the clusters of other accounts, or only those of one session.
    pub(crate) async fn revoke_shared_kubeconfigs(&self, member: &Did, session_id: Option<&str>) -> Result<usize> {
        let prefix = issuer_prefix(member) + session_id.unwrap_or_default();
        let mut revoked = 0;
        for membership in self.sessions.memberships_of(member).await? {
            let Some(owner) = self.control_plane.account(&membership.owner).await? else { continue };
            for cluster in self.clusters_of(&owner).await? {
                if membership.role(cluster.metadata.uid.as_deref()).is_some() {
                    revoked += self.revoke_issued(&cluster, &prefix).await?;
                }
            }
            self.sign_outs.acquire(owner.did).value().notify_waiters();
        }
        Ok(revoked)
    }
}
