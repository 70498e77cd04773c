//! Stores memberships below their owner, with an index by member. The index is written first and deleted last, so it
//! never omits a membership.

use super::{Sessions, account_key};
use crate::members::Membership;
use crate::{Account, Result};
use atproto::Did;
use vault::Expected;

pub(super) const PATH_PREFIX: &str = "gateway/members/";
const INDEX_PREFIX: &str = "gateway/memberships/";

fn path(prefix: &str, first: &Did, second: &Did) -> String {
    format!("{prefix}{}/{}", account_key(first), account_key(second))
}

impl Sessions {
    /// Returns a membership, even if its owner's account was deleted.
    pub(crate) async fn membership(&self, owner: &Did, member: &Did) -> Result<Option<Membership>> {
        self.read(&path(PATH_PREFIX, owner, member)).await
    }

    /// Writes a membership, or deletes it if it has no grant. The caller holds the lock of the owner's account.
    pub(crate) async fn save_membership(&self, membership: &Membership) -> Result<()> {
        let Membership { owner, member, .. } = membership;
        let record_path = path(PATH_PREFIX, owner, member);
        let index_path = path(INDEX_PREFIX, member, owner);
        if membership.grants.is_empty() {
            self.vault.delete(&record_path, Expected::Any).await?;
            self.vault.delete(&index_path, Expected::Any).await?;
            return Ok(());
        }
        self.write(&index_path, owner, Expected::Any).await?;
        self.write(&record_path, membership, Expected::Any).await
    }

    /// Lists the members of an account.
    pub(crate) async fn members(&self, owner: &Account) -> Result<Vec<Membership>> {
        let mut memberships = Vec::new();
        for path in self.membership_paths(&account_key(&owner.did)).await? {
            memberships.extend(self.membership_at(&path).await?);
        }
        memberships.retain(|membership| owner.has_had_epoch(&membership.owner_epoch));
        Ok(memberships)
    }

    /// Lists the memberships of a user, including those in deleted accounts.
    pub(crate) async fn memberships_of(&self, member: &Did) -> Result<Vec<Membership>> {
        let mut memberships = Vec::new();
        for path in self.vault.list(&format!("{INDEX_PREFIX}{}/", account_key(member))).await? {
            if let Some(owner) = self.read::<Did>(&path).await? {
                memberships.extend(self.membership(&owner, member).await?);
            }
        }
        Ok(memberships)
    }

    pub(crate) async fn membership_paths(&self, owner_key: &str) -> Result<Vec<String>> {
        Ok(self.vault.list(&format!("{PATH_PREFIX}{owner_key}/")).await?)
    }

    pub(crate) async fn membership_at(&self, path: &str) -> Result<Option<Membership>> {
        self.read(path).await
    }
}
