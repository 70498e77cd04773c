//! The methods for invitation links, which make a person a member before their account is known.
//!
//! An invitation gives a role, and admits no account to the gateway: only a user who has signed in can accept it.

pub(crate) mod destination;

use super::MAX_MEMBERS;
use crate::auth::{Caller, person};
use crate::cluster::{ClusterName, check_not_draining};
use crate::members::{Grant, GrantedCluster, Membership};
use crate::methods::{Call, datetime, omit_nulls};
use crate::service::Gateway;
use crate::sessions::invitations::Invitation;
use crate::{Account, Error, ErrorKind, Result};
use api::Cluster;
use api::account::MemberRole;
use atproto::Secret;
use jiff::{SignedDuration, Timestamp};
use serde::Deserialize;
use serde_json::{Value, json};

/// The path of `acceptInvitation`, which runs on the replica of the account that its request selects.
pub(crate) const ACCEPT_PATH: &str = "/xrpc/computer.socialweb.gateway.acceptInvitation";
const MAX_INVITATIONS: usize = 50;
const MIN_TTL_SECS: i64 = 1;
const DEFAULT_TTL_SECS: i64 = 7 * 86_400;
const MAX_TTL_SECS: i64 = 30 * 86_400;

#[derive(Deserialize)]
struct Link {
    invitation: Secret,
}

/// The state of an account on which the validity of its invitations depends.
struct Team {
    owner: Account,
    clusters: Vec<Cluster>,
    members: Vec<Membership>,
}

impl Team {
    async fn read(gateway: &Gateway, owner: Account) -> Result<Self> {
        let clusters = gateway.clusters_of(&owner).await?;
        let members = gateway.members_in(&owner, &clusters).await?;
        Ok(Self { owner, clusters, members })
    }

    fn accepts(&self, invitation: &Invitation) -> bool {
        invitation.is_valid(&self.owner, &self.clusters, &self.members, Timestamp::now())
    }
}

/// `createInvitation`.
pub(crate) async fn create(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Request {
        role: MemberRole,
        cluster: Option<ClusterName>,
        ttl_seconds: Option<i64>,
        return_to: Option<String>,
    }
    let Request { role, cluster, ttl_seconds, return_to } = input.parse()?;
    let gateway = &caller.gateway;
    gateway.check_anyone_is_admitted()?;
    let ttl_seconds = ttl_seconds.unwrap_or(DEFAULT_TTL_SECS);
    if !(MIN_TTL_SECS..=MAX_TTL_SECS).contains(&ttl_seconds) {
        return Err(Error::invalid(format!("ttlSeconds must be from {MIN_TTL_SECS} to {MAX_TTL_SECS} (30 days)")));
    }
    let cluster = match cluster {
        Some(name) => Some(caller.cluster(&name).await?),
        None => None,
    };
    match (&cluster, &caller.member) {
        (Some(cluster), _) => check_not_draining(cluster)?,
        (None, Some(member)) => member.check_account(MemberRole::Admin)?,
        (None, None) => {}
    }

    let _lock = gateway.lock_account(&caller.account.did).await;
    // The caller may have been removed while this call waited.
    caller.revalidate().await?;
    let team = Team::read(gateway, caller.account.clone()).await?;
    let mut open_count = 0;
    for existing in gateway.sessions.invitations(&caller.account.did).await? {
        if team.accepts(&existing) {
            open_count += 1;
        } else {
            gateway.sessions.delete_invitation(&existing).await?;
        }
    }
    if open_count >= MAX_INVITATIONS {
        let message = format!("an account can have at most {MAX_INVITATIONS} open invitations; revoke one first");
        return Err(ErrorKind::Forbidden.with(message));
    }
    let now = Timestamp::now();
    let creator = caller.member.as_ref();
    let created_by = creator.map(|member| member.account.did.clone());
    let grant = Grant {
        role,
        cluster: cluster.as_ref().map(GrantedCluster::of),
        created_at: now,
        created_by,
        has_earlier_author: false,
    };
    let return_to =
        return_to.map(|page| destination::check(&gateway.site, &page, &grant, &team.clusters)).transpose()?;
    let mut invitation = Invitation {
        path: String::new(),
        owner: caller.account.did.clone(),
        owner_epoch: caller.account.session_epoch.clone(),
        grant,
        creator_membership: creator.map(|member| member.membership.id.clone()),
        expires_at: now + SignedDuration::from_secs(ttl_seconds),
        return_to,
    };
    let secret = gateway.sessions.create_invitation(&mut invitation).await?;
    tracing::info!(did = %caller.account.did, id = invitation.id(), role = role.as_str(), "created an invitation");
    let mut output = describe(&invitation);
    // A fragment appears in no request line, and so in no proxy's log.
    output["url"] = format!("{}/#/invitations/{}", gateway.site.origin, secret.expose()).into();
    Ok(output)
}

/// `listInvitations`.
pub(crate) async fn list(Call { caller, .. }: Call) -> Result<Value> {
    let team = Team::read(&caller.gateway, caller.account.clone()).await?;
    let mut invitations = visible_invitations(&caller).await?;
    invitations.retain(|invitation| team.accepts(invitation));
    invitations.sort_by_key(|invitation| invitation.grant.created_at);
    Ok(json!({"invitations": invitations.iter().map(describe).collect::<Value>()}))
}

/// `revokeInvitation`.
pub(crate) async fn revoke(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Revocation {
        id: String,
    }
    let Revocation { id } = input.parse()?;
    let unknown =
        || ErrorKind::NotFound.with("this account has no open invitation with this ID; it may have been used");
    // An adoption would store the invitation again.
    let _lock = caller.gateway.lock_account(&caller.account.did).await;
    let invitations = visible_invitations(&caller).await?;
    let invitation = invitations.iter().find(|invitation| invitation.id() == id).ok_or_else(unknown)?;
    if !caller.gateway.sessions.delete_invitation(invitation).await? {
        return Err(unknown());
    }
    tracing::info!(did = %caller.account.did, id, "revoked an invitation");
    Ok(json!({}))
}

/// A member sees the invitations that they could have created.
async fn visible_invitations(caller: &Caller) -> Result<Vec<Invitation>> {
    let mut invitations = caller.gateway.sessions.invitations(&caller.account.did).await?;
    if let Some(member) = &caller.member {
        invitations.retain(|invitation| member.membership.role(invitation.cluster_uid()) == Some(MemberRole::Admin));
    }
    Ok(invitations)
}

/// `getInvitation`: describes an invitation to the holder of its link.
pub(crate) async fn get(Call { caller, input }: Call) -> Result<Value> {
    let Link { invitation: secret } = input.parse()?;
    let (invitation, team) = find_valid(&caller.gateway, &secret).await?;
    describe_with_owner(&caller.gateway, &invitation, &team).await
}

/// `acceptInvitation`. It never lowers a role that the caller already has.
pub(crate) async fn accept(Call { caller, input }: Call) -> Result<Value> {
    let Link { invitation: secret } = input.parse()?;
    let gateway = &caller.gateway;
    let owner = gateway.sessions.find_invitation(secret.expose()).await?.ok_or_else(not_valid)?.owner;
    if owner == caller.account.did {
        return Err(Error::invalid(
            "this invitation is to your own account; send the link to the person that you invite",
        ));
    }
    if caller.session.is_none() || caller.selected.as_ref() != Some(&owner) {
        return Err(Error::invalid(format!("this method needs a session, and the parameter account={owner}")));
    }
    let _lock = gateway.lock_account(&owner).await;
    caller.revalidate().await?;
    let (invitation, team) = find_valid(gateway, &secret).await?;
    let existing = team.members.iter().find(|membership| membership.member == caller.account.did);
    if existing.is_none() && team.members.len() >= MAX_MEMBERS {
        let message = format!("the account has its maximum of {MAX_MEMBERS} members; ask its owner to remove one");
        return Err(ErrorKind::Forbidden.with(message));
    }
    let mut membership = existing.cloned().unwrap_or_else(|| Membership::new(&team.owner, caller.account.did.clone()));
    membership.handle.clone_from(&caller.account.handle);
    membership.raise(Grant { created_at: Timestamp::now(), ..invitation.grant.clone() });
    // The deletion is first, so that no failure can let the link work twice.
    if !gateway.sessions.delete_invitation(&invitation).await? {
        return Err(not_valid());
    }
    gateway.save_with_dormant_grants(&membership, &team.clusters).await?;
    tracing::info!(did = %owner, member = %membership.member, id = invitation.id(), "accepted an invitation");
    describe_with_owner(gateway, &invitation, &team).await
}

async fn find_valid(gateway: &Gateway, secret: &Secret) -> Result<(Invitation, Team)> {
    let invitation = gateway.sessions.find_invitation(secret.expose()).await?.ok_or_else(not_valid)?;
    let owner = gateway.control_plane.account(&invitation.owner).await?.ok_or_else(not_valid)?;
    if owner.deleting {
        return Err(not_valid());
    }
    if gateway.control_plane.denial(&owner.did).await?.is_some() {
        return Err(ErrorKind::Forbidden
            .with("the account is suspended, or its owner has signed out everywhere; try this link again later"));
    }
    if let Some(creator) = invitation.grant.created_by.as_ref().filter(|creator| **creator != owner.did) {
        person::check_standing(gateway, creator).await?;
    }
    let team = Team::read(gateway, owner).await?;
    if team.accepts(&invitation) { Ok((invitation, team)) } else { Err(not_valid()) }
}

fn not_valid() -> Error {
    ErrorKind::NotFound.with("this invitation was used or revoked, or has expired; ask for a new link")
}

fn describe(invitation: &Invitation) -> Value {
    omit_nulls(json!({
        "id": invitation.id(),
        "role": invitation.grant.role,
        "cluster": invitation.grant.cluster_name(),
        "createdBy": invitation.grant.created_by,
        "createdAt": datetime(invitation.grant.created_at),
        "expiresAt": datetime(invitation.expires_at),
        "returnTo": invitation.return_to,
    }))
}

async fn describe_with_owner(gateway: &Gateway, invitation: &Invitation, team: &Team) -> Result<Value> {
    let owner = &team.owner;
    // The host name may have left its cluster since the invitation was created.
    let check = |page: &str| destination::check(&gateway.site, page, &invitation.grant, &team.clusters).ok();
    let return_to = invitation.return_to.as_deref().and_then(check);
    let name = gateway.policy.people.name_of(&owner.did).await?;
    Ok(omit_nulls(json!({
        "owner": owner.did,
        "handle": owner.handle,
        "name": name,
        "role": invitation.grant.role,
        "cluster": invitation.grant.cluster_name(),
        "returnTo": return_to,
    })))
}
