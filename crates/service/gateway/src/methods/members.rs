//! The methods that add, list and remove the members of an account.

mod cluster_objects;
pub(crate) mod invitations;

use super::{Call, datetime, omit_nulls};
use crate::auth::{Caller, resolve_error};
use crate::cluster::{ClusterName, check_not_draining, name_of, not_found};
use crate::members::removal::{Disposal, Removal};
use crate::members::report::Report;
use crate::members::{Grant, GrantedCluster, LockedAccount, Membership};
use crate::service::Gateway;
use crate::{CliHint as _, Error, ErrorKind, Result};
use api::account::MemberRole;
use atproto::{AtIdentifier, Did, Handle};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::{Value, json};

const MAX_MEMBERS: usize = 50;

/// `addMember`: adds a grant, or replaces the member's grant for the same cluster.
pub(crate) async fn add(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    struct Request {
        member: AtIdentifier,
        role: MemberRole,
        cluster: Option<ClusterName>,
        #[serde(default)]
        adopt: bool,
    }
    let Request { member, role, cluster, adopt } = input.parse()?;
    let disposal = choose_disposal(&caller, adopt, false)?;
    let gateway = &caller.gateway;
    let cluster = match cluster {
        Some(name) => Some(caller.cluster(&name).await?),
        None => None,
    };
    match (&cluster, &caller.member) {
        (Some(cluster), _) => check_not_draining(cluster)?,
        (None, Some(member)) => member.check_account(MemberRole::Admin)?,
        (None, None) => {}
    }
    let identity = look_up(gateway, &member).await?;
    if identity.did == caller.account.did {
        return Err(Error::invalid(format!("{member} owns this account, and needs no role")));
    }
    // A lower role must be possible for a member who is no longer admitted.
    if caller.account.did.is_operator()
        && gateway.sessions.membership(&caller.account.did, &identity.did).await?.is_none()
    {
        gateway.check_member_is_admitted(&identity.did, identity.handle.as_ref()).await?;
    }
    let created_by = caller.member.as_ref().map(|member| member.account.did.clone());
    let cluster = cluster.as_ref().map(GrantedCluster::of);
    let grant = Grant { role, cluster, created_at: Timestamp::now(), created_by, has_earlier_author: false };

    let locked = LockedAccount::new(gateway, &caller.account).await?;
    // The caller may have been removed while this call waited.
    caller.revalidate().await?;
    if let Some(name) = grant.cluster_name()
        && grant.is_dormant(&locked.clusters)
    {
        return Err(not_found(name));
    }
    let existing = locked.members().await?;
    let previous = existing.iter().find(|membership| membership.member == identity.did);
    if previous.is_none() && existing.len() >= MAX_MEMBERS {
        let message = format!("an account can have at most {MAX_MEMBERS} members; remove one first");
        return Err(ErrorKind::Forbidden.with(message));
    }
    let mut membership = previous.cloned().unwrap_or_else(|| Membership::new(&caller.account, identity.did.clone()));
    membership.handle = identity.handle.clone();
    let replaced = membership.grants.iter().position(|other| other.cluster_name() == grant.cluster_name());
    match replaced {
        Some(index) => {
            let existing = &mut membership.grants[index];
            let is_confirmed_by_owner = existing.has_earlier_author && grant.created_by.is_none();
            if existing.role != role || is_confirmed_by_owner {
                existing.replace_with(grant.clone());
            }
        }
        None => membership.grants.push(grant.clone()),
    }
    let report = if previous.is_some_and(|previous| !membership.includes(previous)) {
        let scope = grant.cluster_name().map(str::to_owned);
        apply_removal(&caller, locked, Removal { previous: previous.cloned(), membership, scope }, disposal).await?
    } else {
        locked.save(&membership).await?;
        Report::default()
    };
    tracing::info!(did = %caller.account.did, member = %identity.did, role = role.as_str(), "added a member");
    let mut output = json!(report);
    if let Value::Object(fields) = describe(&identity, &grant) {
        fields.into_iter().for_each(|(name, value)| output[name] = value);
    }
    Ok(output)
}

/// An account with its handle or, if it signs in through an issuer, its name there.
struct Identity {
    did: Did,
    handle: Option<Handle>,
    name: Option<String>,
}

async fn look_up(gateway: &Gateway, member: &AtIdentifier) -> Result<Identity> {
    if let AtIdentifier::Did(did) = member
        && !did.is_atproto_account()
    {
        let name = gateway.policy.people.name_of(did).await?;
        if name.is_none() {
            return Err(Error::invalid(format!("{did} has not signed in here; send them an invitation link")));
        }
        return Ok(Identity { did: did.clone(), handle: None, name });
    }
    let identity = gateway.resolver.resolve(member).await.map_err(|error| match error {
        atproto::ResolveError::Tombstoned(_) => Error::invalid(format!("the account {member} has been deleted")),
        error => Error::invalid(format!("cannot find the account {member}: {}", resolve_error(error))),
    })?;
    Ok(Identity { did: identity.did, handle: identity.handle, name: None })
}

/// `removeMember`: removes the grant for one cluster, the grant for the whole account, or all grants of a member.
pub(crate) async fn remove(Call { caller, input }: Call) -> Result<Value> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Request {
        member: AtIdentifier,
        cluster: Option<ClusterName>,
        #[serde(default)]
        keep_cluster_roles: bool,
        #[serde(default)]
        adopt: bool,
        #[serde(default)]
        revoke: bool,
    }
    let Request { member, cluster, keep_cluster_roles, adopt, revoke } = input.parse()?;
    let disposal = choose_disposal(&caller, adopt, revoke)?;
    let locked = LockedAccount::new(&caller.gateway, &caller.account).await?;
    caller.revalidate().await?;
    let previous = find_member(&caller, locked.members().await?, &member).await?;
    let is_leaving = previous.as_ref().is_some_and(|membership| membership.member == *caller.user());
    if is_leaving && revoke {
        return Err(Error::invalid("a member who leaves cannot remove others; ask an administrator")
            .with_cli_hint(", or omit --revoke"));
    }
    if let Some(remover) = caller.member.as_ref().filter(|_| !is_leaving) {
        match &cluster {
            Some(name) => remover.check_cluster(name, caller.find_cluster(name).await?.as_ref(), MemberRole::Admin)?,
            None => remover.check_account(MemberRole::Admin)?,
        }
    }
    let scope = cluster.as_deref().map(str::to_owned);
    let Some(previous) = previous else {
        drop(locked);
        return remove_former_member(&caller, &member, scope, disposal).await;
    };
    let mut membership = previous.clone();
    match cluster.as_deref() {
        Some(name) => membership.grants.retain(|grant| grant.cluster_name() != Some(name)),
        None if keep_cluster_roles && previous.role(None).is_none() => {
            return Err(ErrorKind::NotFound.with(format!("{member} has no role in the whole account")));
        }
        None if keep_cluster_roles => membership.grants.retain(|grant| grant.cluster.is_some()),
        None => membership.grants.clear(),
    }
    if membership.grants.len() == previous.grants.len() {
        let named = locked.clusters.iter().find(|other| Some(name_of(other)) == cluster.as_deref());
        let has_no_role = named.is_some_and(|named| previous.role(named.metadata.uid.as_deref()).is_none());
        let has_dormant_grant = locked.has_dormant_grant(&previous.member, scope.as_deref()).await?;
        if (has_no_role || has_dormant_grant) && !is_leaving {
            drop(locked);
            return remove_former_member(&caller, &AtIdentifier::Did(previous.member), scope, disposal).await;
        }
        let error = ErrorKind::NotFound.with(format!("{member} has no role of its own in this cluster"));
        return Err(error.with_cli_hint("; omit the cluster to remove every role"));
    }
    let did = membership.member.clone();
    let removal = Removal { previous: Some(previous), membership, scope };
    let report = apply_removal(&caller, locked, removal, disposal).await?;
    tracing::info!(did = %caller.account.did, member = %did, ?disposal, "removed a member");
    Ok(json!(report))
}

fn choose_disposal(caller: &Caller, adopt: bool, revoke: bool) -> Result<Disposal> {
    match (adopt, revoke) {
        (true, true) => Err(Error::invalid("adopt and revoke cannot be combined")),
        (true, false) if caller.member.is_some() => {
            Err(ErrorKind::Forbidden
                .with("only the account's owner can adopt what a member has created; ask the owner"))
        }
        (true, false) => Ok(Disposal::Adopt),
        (false, true) => Ok(Disposal::RevokeWithMembers),
        (false, false) => Ok(Disposal::Revoke),
    }
}

/// Releases the account's lock before it reads the clusters, which may be slow.
async fn apply_removal(
    caller: &Caller,
    locked: LockedAccount<'_>,
    removal: Removal,
    disposal: Disposal,
) -> Result<Report> {
    let mut report = Report::default();
    // A lower role in the whole account leaves the roles in single clusters.
    if removal.scope.is_some() || removal.membership.grants.is_empty() {
        let is_held_by_member = |holder: &Did, _: &Grant| *holder == removal.membership.member;
        locked.remove_dormant_grants(removal.scope.as_deref(), is_held_by_member, &mut report).await?;
    }
    let applied = locked.remove(removal, disposal, caller.user(), &mut report).await?;
    let clusters = locked.unlock();
    for removal in &applied {
        // A member who gives up their own role has lost the right to read the bindings.
        if removal.membership.member != *caller.user() {
            cluster_objects::revoke(caller, removal, disposal, &clusters, &mut report).await;
        }
    }
    Ok(report)
}

/// Repeats the removal of an account that has left or was removed, and fails if that finds nothing.
async fn remove_former_member(
    caller: &Caller,
    member: &AtIdentifier,
    scope: Option<String>,
    disposal: Disposal,
) -> Result<Value> {
    let of_scope = scope.as_ref().map(|name| format!(" of the cluster {name}")).unwrap_or_default();
    let not_a_member =
        || ErrorKind::NotFound.with(format!("{member} is not a member{of_scope}")).with_cli_hint("; see `member list`");
    let did = look_up(&caller.gateway, member).await.map_err(|_| not_a_member())?.did;
    if did == caller.account.did {
        return Err(not_a_member());
    }
    let locked = LockedAccount::new(&caller.gateway, &caller.account).await?;
    caller.revalidate().await?;
    // The account may have a role outside the scope, or have got one during the lookup.
    let current = locked.members().await?.into_iter().find(|membership| membership.member == did);
    let membership = current.unwrap_or_else(|| Membership::new(&caller.account, did));
    let is_in_scope = |grant: &Grant| scope.is_none() || grant.cluster_name() == scope.as_deref();
    if membership.grants.iter().any(is_in_scope) {
        let did = &membership.member;
        return Err(Error::invalid(format!("{member} is a member under another handle; remove {did} instead")));
    }
    let report = apply_removal(caller, locked, Removal { previous: None, membership, scope }, disposal).await?;
    if !report.is_empty() {
        return Ok(json!(report));
    }
    if report.unchecked.is_empty() {
        return Err(not_a_member());
    }
    let unchecked = Vec::from_iter(report.unchecked).join(", ");
    Err(ErrorKind::NotFound.with(format!(
        "{member} is not a member{of_scope}, but may have left access in clusters that could not be read: {unchecked}; \
         start them and repeat this"
    )))
}

/// Finds a member by DID or by the handle that `listMembers` shows. That needs no resolver, and a handle that has moved
/// to another account still removes the member who had it.
async fn find_member(caller: &Caller, members: Vec<Membership>, name: &AtIdentifier) -> Result<Option<Membership>> {
    let name = name.to_string();
    let mut matching = Vec::new();
    for membership in members {
        let handle = shown_handle(caller, &membership).await?;
        if membership.member.as_str() == name || handle.is_some_and(|handle| handle.as_str() == name) {
            matching.push(membership);
        }
    }
    if matching.len() > 1 {
        return Err(Error::invalid(format!("several members have had the handle {name}; name the member by DID")));
    }
    Ok(matching.pop())
}

async fn shown_handle(caller: &Caller, membership: &Membership) -> Result<Option<Handle>> {
    let account = caller.gateway.control_plane.account(&membership.member).await?;
    Ok(account.and_then(|account| account.handle).or_else(|| membership.handle.clone()))
}

/// `listMembers`. A member sees the grants that apply to the clusters that they can read.
pub(crate) async fn list(Call { caller, .. }: Call) -> Result<Value> {
    let mut entries = Vec::new();
    for membership in caller.gateway.members_in(&caller.account, &caller.clusters().await?).await? {
        let handle = shown_handle(&caller, &membership).await?;
        let name = caller.gateway.policy.people.name_of(&membership.member).await?;
        let identity = Identity { did: membership.member.clone(), handle, name };
        entries.extend(membership.grants.iter().map(|grant| describe(&identity, grant)));
    }
    entries.sort_by(|first, second| first["createdAt"].as_str().cmp(&second["createdAt"].as_str()));
    Ok(json!({"members": entries}))
}

/// `listMemberships`: the caller's grants in other accounts.
pub(crate) async fn list_own(Call { caller, .. }: Call) -> Result<Value> {
    let gateway = &caller.gateway;
    let mut entries = Vec::new();
    for mut membership in gateway.sessions.memberships_of(&caller.account.did).await? {
        let owner = gateway.control_plane.account(&membership.owner).await?;
        let Some(owner) = owner.filter(|owner| owner.has_had_epoch(&membership.owner_epoch) && !owner.deleting) else {
            continue;
        };
        if membership.grants.iter().any(|grant| grant.cluster.is_some()) {
            membership.retain_clusters(&gateway.clusters_of(&owner).await?);
        }
        let name = gateway.policy.people.name_of(&owner.did).await?;
        entries.extend(membership.grants.iter().map(|grant| {
            omit_nulls(json!({
                "owner": owner.did,
                "handle": owner.handle,
                "name": name,
                "role": grant.role,
                "cluster": grant.cluster_name(),
            }))
        }));
    }
    Ok(json!({"memberships": entries}))
}

fn describe(member: &Identity, grant: &Grant) -> Value {
    omit_nulls(json!({
        "did": member.did,
        "handle": member.handle,
        "name": member.name,
        "role": grant.role,
        "cluster": grant.cluster_name(),
        "createdAt": datetime(grant.created_at),
    }))
}
