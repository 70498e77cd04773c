//! Stores invitations below the account that they lead to.
//!
//! The secret of an invitation is `swi_<account key>_<random>`. Only its hash is stored, as the last segment of the path.

use super::{Sessions, account_key, session_path};
use crate::members::{Grant, Membership};
use crate::{Account, Result};
use api::Cluster;
use api::account::MemberRole;
use atproto::{Did, Secret};
use gateway_protocol::tokens::account_key_after;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use vault::Expected;

const SECRET_PREFIX: &str = "swi_";
const PATH_PREFIX: &str = "gateway/invitations/";
/// The length of the prefix of the secret's hash that identifies an invitation in lists.
const ID_DIGITS: usize = 16;

/// A grant for the first account that presents the secret.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Invitation {
    /// Empty until the invitation is stored.
    #[serde(skip)]
    pub(crate) path: String,
    pub(crate) owner: Did,
    pub(crate) owner_epoch: String,
    pub(crate) grant: Grant,
    /// The ID of the membership of the member who created it, unless the owner did.
    pub(crate) creator_membership: Option<String>,
    pub(crate) expires_at: Timestamp,
    /// The path on the gateway, or the URL of a cluster, that the console opens after the acceptance.
    pub(crate) return_to: Option<String>,
}

impl Invitation {
    pub(crate) fn id(&self) -> &str {
        self.path.rsplit('/').next().and_then(|hash| hash.get(..ID_DIGITS)).unwrap_or_default()
    }

    pub(crate) fn cluster_uid(&self) -> Option<&str> {
        self.grant.cluster.as_ref().map(|cluster| cluster.uid.as_str())
    }

    /// Whether it can be accepted. It ends with its cluster, and with its creator's right to add members.
    pub(crate) fn is_valid(
        &self,
        owner: &Account,
        clusters: &[Cluster],
        members: &[Membership],
        now: Timestamp,
    ) -> bool {
        let has_cluster =
            self.grant.cluster.as_ref().is_none_or(|granted| clusters.iter().any(|cluster| granted.matches(cluster)));
        let has_creator = self.creator_membership.as_ref().is_none_or(|id| {
            members.iter().any(|member| member.id == *id && member.role(self.cluster_uid()) == Some(MemberRole::Admin))
        });
        now < self.expires_at && owner.has_had_epoch(&self.owner_epoch) && has_cluster && has_creator
    }
}

impl Sessions {
    /// Stores an invitation, sets its path, and returns its secret. The caller holds the lock of the owner's account.
    pub(crate) async fn create_invitation(&self, invitation: &mut Invitation) -> Result<Secret> {
        let key = account_key(&invitation.owner);
        let secret = format!("{SECRET_PREFIX}{key}_{}", atproto::random_token());
        invitation.path = session_path(PATH_PREFIX, &key, &secret);
        self.write(&invitation.path, &*invitation, Expected::Absent).await?;
        Ok(Secret::new(secret))
    }

    /// Returns the invitation with this secret, even if it is no longer valid.
    pub(crate) async fn find_invitation(&self, secret: &str) -> Result<Option<Invitation>> {
        let Some(key) = account_key_after(SECRET_PREFIX, secret) else { return Ok(None) };
        self.invitation_at(&session_path(PATH_PREFIX, key, secret)).await
    }

    pub(crate) async fn invitation_at(&self, path: &str) -> Result<Option<Invitation>> {
        let stored: Option<Invitation> = self.read(path).await?;
        Ok(stored.map(|invitation| Invitation { path: path.to_owned(), ..invitation }))
    }

    /// Lists the paths of the invitations whose owners' account keys start with `key_prefix`.
    pub(crate) async fn invitation_paths(&self, key_prefix: &str) -> Result<Vec<String>> {
        Ok(self.vault.list(&format!("{PATH_PREFIX}{key_prefix}")).await?)
    }

    /// Lists an account's invitations, including those that are no longer valid.
    pub(crate) async fn invitations(&self, owner: &Did) -> Result<Vec<Invitation>> {
        let mut invitations = Vec::new();
        for path in self.invitation_paths(&account_key(owner)).await? {
            invitations.extend(self.invitation_at(&path).await?);
        }
        Ok(invitations)
    }

    /// Of several concurrent calls on any replicas, only one returns `true`.
    pub(crate) async fn delete_invitation(&self, invitation: &Invitation) -> Result<bool> {
        Ok(self.vault.delete(&invitation.path, Expected::Any).await?)
    }

    /// Makes the owner the creator of an invitation. The caller holds the lock of the owner's account.
    pub(crate) async fn adopt_invitation(&self, invitation: &Invitation) -> Result<()> {
        let mut adopted = invitation.clone();
        adopted.creator_membership = None;
        adopted.grant.created_by = None;
        self.write(&adopted.path, &adopted, Expected::Any).await
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{fixture, recreated};
    use super::*;
    use crate::members::GrantedCluster;

    #[test]
    fn an_invitation_ends_with_its_time_account_cluster_and_creator() {
        let (_, owner) = fixture();
        let now = Timestamp::UNIX_EPOCH;
        let cluster = |uid: &str| {
            let mut cluster = Cluster::default();
            cluster.metadata.uid = Some(uid.to_owned());
            cluster
        };
        let grant = |role| Grant {
            role,
            cluster: Some(GrantedCluster::of(&cluster("1"))),
            created_at: now,
            created_by: None,
            has_earlier_author: false,
        };
        let creator = |id: &str, role| Membership {
            id: id.to_owned(),
            owner: owner.did.clone(),
            owner_epoch: owner.session_epoch.clone(),
            member: "did:web:b.test".parse().unwrap(),
            handle: None,
            grants: vec![grant(role)],
        };
        let invitation = Invitation {
            path: String::new(),
            owner: owner.did.clone(),
            owner_epoch: owner.session_epoch.clone(),
            grant: grant(MemberRole::View),
            creator_membership: Some("first".to_owned()),
            expires_at: Timestamp::MAX,
            return_to: None,
        };
        let clusters = [cluster("1")];
        let members = [creator("first", MemberRole::Admin)];
        assert!(invitation.is_valid(&owner, &clusters, &members, now));
        assert!(!invitation.is_valid(&owner, &clusters, &members, Timestamp::MAX));
        assert!(!invitation.is_valid(&recreated(&owner), &clusters, &members, now));
        assert!(!invitation.is_valid(&owner, &[cluster("2")], &members, now));
        assert!(!invitation.is_valid(&owner, &clusters, &[creator("first", MemberRole::Edit)], now));
        assert!(!invitation.is_valid(&owner, &clusters, &[creator("second", MemberRole::Admin)], now));
    }
}
