//! Lowers or removes a member's role, and ends what they have created with it.
//!
//! The credentials end before the membership is stored. After an interruption, the member is therefore still listed, and
//! the call can be repeated.

use super::report::{Entry, Report};
use super::rights::{self, Reach};
use super::{Grant, GrantedCluster, LockedAccount, Membership, issuer_prefix};
use crate::Result;
use crate::cluster::name_of;
use api::Cluster;
use api::account::MemberRole;
use atproto::Did;

/// The fate of what a member has created with a role that they lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposal {
    /// The credentials end. The members whom they added keep their roles.
    Revoke,
    /// Those members are removed too.
    RevokeWithMembers,
    /// The owner becomes the author of the credentials and the grants.
    Adopt,
}

/// A change that lowers or removes the role of one member.
pub(crate) struct Removal {
    /// `None` if the membership does not change, as for a former member.
    pub(crate) previous: Option<Membership>,
    /// Has the grants that the member keeps.
    pub(crate) membership: Membership,
    /// The cluster to which the change is limited. The caller may have no role elsewhere.
    pub(crate) scope: Option<String>,
}

impl Removal {
    /// Whether the change takes the role `admin` in a cluster or, for `None`, in the whole account.
    fn ends_admin_role(&self, cluster: Option<&GrantedCluster>) -> bool {
        let is_in_scope = self.scope.as_ref().is_none_or(|scope| cluster.is_some_and(|cluster| cluster.name == *scope));
        let kept_role = self.membership.role(cluster.map(|cluster| cluster.uid.as_str()));
        is_in_scope && kept_role != Some(MemberRole::Admin)
    }

    /// Whether the member was an administrator of the whole account until this change.
    pub(super) fn was_account_admin(&self) -> bool {
        self.previous.as_ref().is_some_and(|previous| previous.role(None) == Some(MemberRole::Admin))
    }

    /// Also takes the roles in single clusters that an administrator of the account has given to themselves.
    fn drop_own_grants(&mut self, report: &mut Report) {
        if !self.was_account_admin() || !self.ends_admin_role(None) {
            return;
        }
        for grant in std::mem::take(&mut self.membership.grants) {
            if grant.cluster.is_some() && grant.created_by.as_ref() == Some(&self.membership.member) {
                report.revoked.push(self.membership.entry(&grant));
            } else {
                self.membership.grants.push(grant);
            }
        }
    }

    /// Whether the member has added `grant`, and could no longer do so.
    fn orphans(&self, grant: &Grant) -> bool {
        grant.created_by.as_ref() == Some(&self.membership.member) && self.ends_admin_role(grant.cluster.as_ref())
    }

    /// Whether the member's role in `cluster` falls, or has done so earlier.
    pub(crate) fn affects(&self, cluster: &Cluster) -> bool {
        let uid = cluster.metadata.uid.as_deref();
        match &self.previous {
            Some(previous) => self.membership.role(uid) < previous.role(uid),
            None => self.scope.as_ref().is_none_or(|scope| scope == name_of(cluster)),
        }
    }
}

impl LockedAccount<'_> {
    /// Applies a removal that `caller` has asked for. Returns it, with those that have followed from it.
    pub(crate) async fn remove(
        &self,
        mut removal: Removal,
        disposal: Disposal,
        caller: &Did,
        report: &mut Report,
    ) -> Result<Vec<Removal>> {
        if removal.membership.member != *caller {
            removal.drop_own_grants(report);
        }
        self.apply(&removal, disposal, report).await?;
        let mut applied = Vec::new();
        // Each further element has lost a grant, so the loop ends.
        let mut pending = vec![removal];
        while let Some(removal) = pending.pop() {
            for other in self.members().await? {
                pending.extend(self.settle_grants(&removal, other, disposal, caller, report).await?);
            }
            applied.push(removal);
        }
        Ok(applied)
    }

    async fn apply(&self, removal: &Removal, disposal: Disposal, report: &mut Report) -> Result<()> {
        let Removal { previous, membership, scope } = removal;
        let in_scope = |cluster: &&Cluster| scope.as_ref().is_none_or(|scope| scope == name_of(cluster));
        let clusters: Vec<Cluster> = self.clusters.iter().filter(in_scope).cloned().collect();
        for credential in self.credentials(&clusters, report).await? {
            if !removal.ends_admin_role(credential.cluster.as_ref()) {
                continue;
            }
            let is_by_member = credential.author.as_deref() == Some(membership.member.as_str());
            if is_by_member && disposal == Disposal::Adopt {
                self.adopt(credential, report).await?;
            } else if is_by_member {
                self.revoke(credential, report).await?;
            } else if credential.entry.author_unknown && (previous.is_none() || removal.was_account_admin()) {
                report.add_remaining(credential.entry);
            }
        }
        self.settle_deleted_clusters(removal, disposal, report).await?;
        let Some(previous) = previous else { return Ok(()) };
        if rights::check_route(membership, Reach::Registry).is_err() {
            self.settle_registry_tokens(previous, disposal, report).await?;
        }
        for cluster in clusters.iter().filter(|cluster| removal.affects(cluster)) {
            self.gateway.revoke_issued(cluster, &issuer_prefix(&membership.member)).await?;
        }
        self.save(membership).await
    }

    /// Ends or adopts a member's tokens for the account's registry.
    async fn settle_registry_tokens(
        &self,
        previous: &Membership,
        disposal: Disposal,
        report: &mut Report,
    ) -> Result<()> {
        let sessions = &self.gateway.sessions;
        let limit = self.gateway.options.limits.registry_tokens_per_account;
        let Some(member) = self.gateway.control_plane.account(&previous.member).await? else { return Ok(()) };
        for token in sessions.registry_tokens(&member.did).await? {
            let Some(scope) = &token.registry else { continue };
            let is_for_account = scope.shared.as_ref().is_some_and(|shared| shared.membership_id == previous.id);
            if !is_for_account || !token.is_valid_for(&member) {
                continue;
            }
            let entry = Entry::new("RegistryToken", &scope.name, None);
            // A token of the owner can delete images unless it only pulls, and an adoption must add no right.
            let keeps_its_rights = scope.pull_only || previous.role(None) == Some(MemberRole::Admin);
            if disposal == Disposal::Adopt && keeps_its_rights && scope.session_id.is_none() {
                sessions.adopt_registry_token(self.account, &token, limit).await?;
                report.adopted.push(entry);
            } else {
                sessions.delete(&token).await?;
                report.revoked.push(entry);
            }
        }
        Ok(())
    }

    /// Removes, adopts or lists the grants of `other` that the member of `removal` has added. Returns the further removal
    /// if a role of `other` has fallen.
    async fn settle_grants(
        &self,
        removal: &Removal,
        other: Membership,
        disposal: Disposal,
        caller: &Did,
        report: &mut Report,
    ) -> Result<Option<Removal>> {
        let mut membership = Membership { grants: Vec::new(), ..other.clone() };
        for grant in &other.grants {
            let entry = other.entry(grant);
            let is_removable = !grant.has_earlier_author && other.member != *caller;
            if !removal.orphans(grant) || other.member == removal.membership.member {
                membership.grants.push(grant.clone());
            } else if disposal == Disposal::Adopt {
                membership.grants.push(Grant { created_by: None, has_earlier_author: false, ..grant.clone() });
                report.adopted.push(entry);
            } else if disposal == Disposal::RevokeWithMembers && is_removable {
                report.revoked.push(entry);
            } else {
                membership.grants.push(grant.clone());
                report.add_remaining(entry);
            }
        }
        if membership.includes(&other) {
            if membership.grants != other.grants {
                self.save(&membership).await?;
            }
            return Ok(None);
        }
        let mut further = Removal { previous: Some(other), membership, scope: removal.scope.clone() };
        further.drop_own_grants(report);
        self.apply(&further, disposal, report).await?;
        Ok(Some(further))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use MemberRole::{Admin, Edit};

    fn cluster(name: &str) -> GrantedCluster {
        GrantedCluster { name: name.to_owned(), uid: format!("uid-{name}"), created_at: None }
    }

    fn removal(kept: &[(MemberRole, Option<&str>)], scope: Option<&str>) -> Removal {
        let grant = |(role, name): &(MemberRole, Option<&str>)| Grant {
            role: *role,
            cluster: name.map(cluster),
            created_at: jiff::Timestamp::UNIX_EPOCH,
            created_by: None,
            has_earlier_author: false,
        };
        let membership = Membership {
            id: String::new(),
            owner: "did:web:a.test".parse().unwrap(),
            owner_epoch: String::new(),
            member: "did:web:b.test".parse().unwrap(),
            handle: None,
            grants: kept.iter().map(grant).collect(),
        };
        Removal { previous: None, membership, scope: scope.map(str::to_owned) }
    }

    #[test]
    fn a_credential_ends_where_its_author_is_no_longer_an_administrator() {
        // The results are for the account, and for the clusters shop and blog.
        for (removal, expected) in [
            (removal(&[], None), [true, true, true]),
            (removal(&[(Edit, None)], None), [true, true, true]),
            (removal(&[(Edit, None), (Admin, Some("shop"))], None), [true, false, true]),
            (removal(&[(Admin, None)], Some("shop")), [false, false, false]),
            (removal(&[], Some("shop")), [false, true, false]),
        ] {
            let places = [None, Some(cluster("shop")), Some(cluster("blog"))];
            assert_eq!(places.map(|place| removal.ends_admin_role(place.as_ref())), expected);
        }
    }
}
