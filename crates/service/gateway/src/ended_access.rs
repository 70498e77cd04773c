//! Ends the sessions, tokens, invitations and roles of a restored vault that a later state of that vault lacks.

use crate::Result;
use crate::members::{Grant, Membership};
use crate::registry::tokens::public_id;
use crate::sessions::Sessions;
use jiff::Timestamp;
use std::sync::Arc;
use vault::Vault;

/// Repeats in `restored` the revocations and removals that `later` shows, and adds a description of each to `ended`.
/// It grants nothing. No gateway may be using `restored`.
///
/// # Errors
/// If a vault fails, or `restored` has an entry of an unknown format.
pub async fn repeat_revocations(
    restored: Arc<dyn Vault>,
    later: Arc<dyn Vault>,
    ended: &mut Vec<String>,
) -> Result<()> {
    let sessions = Sessions::new(restored);
    let later_sessions = Sessions::new(later.clone());
    let now = Timestamp::now();
    for account_key in sessions.account_keys("").await? {
        for path in sessions.membership_paths(&account_key).await? {
            let Some(mut membership) = sessions.membership_at(&path).await? else { continue };
            // A damaged record grants nothing.
            let later_membership = later_sessions.membership_at(&path).await.unwrap_or_default();
            let lowered = lower_roles(&mut membership, later_membership.as_ref());
            if !lowered.is_empty() {
                sessions.save_membership(&membership).await?;
                ended.extend(lowered);
            }
        }
        for path in sessions.credential_paths(&account_key).await? {
            let Some(session) = sessions.get(&path).await? else { continue };
            if now < session.expires_at && later.get(&path).await?.is_none() {
                sessions.delete(&session).await?;
                let noun = if session.is_sign_in() { "session" } else { "token" };
                ended.push(format!("the {noun} {} of {} stays revoked", public_id(&session), session.did));
            }
        }
    }
    for path in sessions.invitation_paths("").await? {
        let Some(invitation) = sessions.invitation_at(&path).await? else { continue };
        if now < invitation.expires_at && later.get(&path).await?.is_none() {
            sessions.delete_invitation(&invitation).await?;
            ended.push(format!("the invitation {} of {} stays invalid", invitation.id(), invitation.owner));
        }
    }
    Ok(())
}

/// Limits each grant to the role that `later` has in its place, and describes the changes.
fn lower_roles(membership: &mut Membership, later: Option<&Membership>) -> Vec<String> {
    let mut changes = Vec::new();
    for grant in std::mem::take(&mut membership.grants) {
        let uid = grant.cluster.as_ref().map(|cluster| cluster.uid.as_str());
        let place = match grant.cluster_name() {
            Some(name) => format!("the cluster {name} of {}", membership.owner),
            None => format!("the account {}", membership.owner),
        };
        match later.and_then(|later| later.role(uid)) {
            Some(role) if role >= grant.role => membership.grants.push(grant),
            Some(role) => {
                changes.push(format!(
                    "the member {} has only the role {} in {place}",
                    membership.member,
                    role.as_str()
                ));
                membership.grants.push(Grant { role, ..grant });
            }
            None => changes.push(format!("the member {} stays removed from {place}", membership.member)),
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::account::MemberRole::{self, Admin, Edit, View};

    fn membership(role: MemberRole) -> Membership {
        let created_at = Timestamp::UNIX_EPOCH;
        Membership {
            id: String::new(),
            owner: "did:web:a.test".parse().unwrap(),
            owner_epoch: String::new(),
            member: "did:web:b.test".parse().unwrap(),
            handle: None,
            grants: vec![Grant { role, cluster: None, created_at, created_by: None, has_earlier_author: false }],
        }
    }

    #[test]
    fn a_later_state_lowers_a_role_and_never_raises_it() {
        for (later_role, expected) in [(None, None), (Some(View), Some(View)), (Some(Admin), Some(Edit))] {
            let mut restored = membership(Edit);
            let changes = lower_roles(&mut restored, later_role.map(membership).as_ref());
            assert_eq!(restored.role(None), expected);
            assert_eq!(changes.is_empty(), expected == Some(Edit));
        }
    }
}
