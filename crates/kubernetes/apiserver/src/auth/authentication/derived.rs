//! Ends the credentials that were obtained with a revoked workspace certificate.
//!
//! A *workspace certificate* is the owner certificate of an account's top workspace. A certificate or token that its
//! holder obtains names it as its *parent*, and passes that parent on to the credentials obtained with it in turn. All
//! of them are valid only while the parent has an unrevoked record.
//!
//! A member's certificate is a parent too, and its credentials also end when it expires.
//!
//! Some credentials of a workspace cannot name a parent, such as bootstrap tokens. They end when the account's owner
//! signs out everywhere.

use super::{Authenticator, Identity, certificate};
use crate::auth::members::is_member;
use crate::pki::Binding;
use crate::storage::meta;
use api::account::{is_workspace, owning_account};
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;

/// The key in a user's `extra` with the serial number of the credential's parent.
const PARENT_KEY: &str = "socialweb.computer/parent";

/// The serial number of the parent of the user's credential.
pub(crate) fn parent(user: &UserInfo) -> Option<&str> {
    user.extra.get(PARENT_KEY)?.first().map(String::as_str)
}

pub(crate) fn set_parent(user: &mut UserInfo, binding: &Binding) {
    user.extra.extend(binding.parent.clone().map(|serial| (PARENT_KEY.to_owned(), vec![serial])));
}

/// The binding of a credential that `user` obtains with a request to `cluster`.
pub(crate) fn binding_for(user: &UserInfo, cluster: &str) -> Binding {
    let own_serial = if is_workspace(cluster) || is_member(user) { certificate::owner_serial(user) } else { None };
    Binding { parent: parent(user).or(own_serial).map(str::to_owned), ..Binding::default() }
}

impl Authenticator {
    /// Whether the user's credential for `cluster` has a parent that is revoked or has no record.
    pub(crate) async fn is_parent_revoked(&self, cluster: &str, user: &UserInfo) -> Result<bool, ApiError> {
        let Some(serial) = parent(user) else { return Ok(false) };
        if let Some(account) = owning_account(cluster)
            && let Some(record) = self.reader.certificate(account, serial).await?
        {
            return Ok(record.revoked_at.is_some());
        }
        // The removal of a member revokes only the certificates that have not expired.
        let member_record = self.reader.certificate(cluster, serial).await?;
        Ok(member_record.is_none_or(|record| record.revoked_at.is_some() || record.not_after < meta::now()))
    }

    /// Whether a workspace's credential that no record covers was issued before the end of the owner's last sign-out
    /// everywhere. `issued_at` is in Unix seconds.
    pub(super) async fn predates_sign_out(&self, identity: &Identity, issued_at: i64) -> Result<bool, ApiError> {
        let Identity { user, cluster } = identity;
        let has_record = parent(user).or(certificate::owner_serial(user)).is_some();
        let Some(account) = owning_account(cluster).filter(|_| is_workspace(cluster) && !has_record) else {
            return Ok(false);
        };
        let signed_out_until = self.reader.signed_out_until(account).await?;
        Ok(signed_out_until.is_some_and(|time| issued_at <= time.as_second()))
    }
}
