//! Revokes the access that a removed member has left, and in turn that of the members whom they added.

use super::{Collection, Entry, Target, elements, find, is_user};
use crate::Result;
use crate::auth::Caller;
use crate::cluster::{name_of, not_found};
use crate::members::Membership;
use crate::methods::members::{current_members, replace};
use crate::methods::tokens;
use api::Cluster;
use api::access::Credential;
use api::account::MemberRole;
use atproto::Did;
use controller_runtime::DeleteOptions;
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// A member whose role has fallen. The fields are the arguments of [`super::report`].
struct Removed {
    membership: Membership,
    scope: Option<String>,
    clusters: Vec<Cluster>,
}

impl Removed {
    fn cluster_of(&self, entry: &Entry) -> Result<&Cluster> {
        let name = entry.cluster.as_deref().unwrap_or_default();
        self.clusters.iter().find(|cluster| name_of(cluster) == name).ok_or_else(|| not_found(name))
    }
}

/// Like [`super::report`], but revokes each entry. Those that it cannot revoke stay in `remainingAccess`.
pub(in crate::methods::members) async fn revoke(
    caller: &Caller,
    membership: Membership,
    scope: Option<&str>,
    clusters: Vec<Cluster>,
) -> Result<Value> {
    let mut revoked = Vec::new();
    let mut remaining: Vec<Entry> = Vec::new();
    let mut unchecked = BTreeSet::new();
    let mut repeats = BTreeSet::new();
    // Each further element has lost a grant, so the loop ends.
    let mut pending = vec![Removed { membership, scope: scope.map(str::to_owned), clusters }];
    while let Some(removed) = pending.pop() {
        revoked.extend(revoke_invitations(caller, &removed.membership, removed.scope.as_deref()).await?);
        let findings = find(caller, &removed.membership, removed.scope.as_deref(), &removed.clusters).await?;
        for cluster in &removed.clusters {
            let is_unchecked = findings.unchecked.iter().any(|name| name == name_of(cluster));
            // The further call would remove a role that the member keeps in the cluster.
            if is_unchecked && removed.membership.role(cluster.metadata.uid.as_deref()).is_none() {
                repeats.insert((removed.membership.member.to_string(), name_of(cluster).to_owned()));
            }
        }
        unchecked.extend(findings.unchecked);
        for entry in findings.entries {
            match revoke_entry(caller, &removed, &entry, &mut pending).await {
                Ok(true) => revoked.push(entry),
                Ok(false) if remaining.iter().any(|other| json!(other) == json!(entry)) => {}
                Ok(false) => remaining.push(entry),
                Err(error) => {
                    tracing::warn!(did = %caller.account.did, kind = entry.kind, %error, "cannot revoke access");
                    remaining.push(entry);
                }
            }
        }
    }
    tracing::info!(did = %caller.account.did, revoked = revoked.len(), "revoked the access that a member has left");
    let repeats: Vec<Value> =
        repeats.iter().map(|(member, cluster)| json!({"member": member, "cluster": cluster})).collect();
    Ok(json!({"revoked": revoked, "remainingAccess": remaining, "unchecked": unchecked, "repeat": repeats}))
}

/// Deletes the invitations that the member can no longer create, and lists those that had not expired. They are
/// already invalid, but would work again if the member got the role back.
pub(super) async fn revoke_invitations(
    caller: &Caller,
    membership: &Membership,
    scope: Option<&str>,
) -> Result<Vec<Entry>> {
    let sessions = &caller.gateway.sessions;
    let mut entries = Vec::new();
    for invitation in sessions.invitations(&caller.account.did).await? {
        let cluster = invitation.grant.cluster_name();
        let is_by_member = invitation.grant.created_by.as_ref() == Some(&membership.member);
        let is_in_scope = scope.is_none() || cluster == scope;
        if !is_by_member || !is_in_scope || membership.role(invitation.cluster_uid()) == Some(MemberRole::Admin) {
            continue;
        }
        let was_deleted = sessions.delete_invitation(&invitation).await?;
        if was_deleted && Timestamp::now() < invitation.expires_at {
            let entry = Entry::new("Invitation", invitation.id(), Target::Invitation);
            entries.push(Entry { cluster: cluster.map(str::to_owned), ..entry });
        }
    }
    Ok(entries)
}

/// Returns `false` for an entry that must stay.
async fn revoke_entry(caller: &Caller, removed: &Removed, entry: &Entry, pending: &mut Vec<Removed>) -> Result<bool> {
    let author = &removed.membership.member;
    match &entry.target {
        Target::Token(token) => tokens::revoke_listed(caller, token).await?,
        Target::Webhook if entry.author_unknown => return Ok(false),
        Target::Webhook => {
            crate::webhooks::webhooks(caller)?.delete(&caller.account).await?;
        }
        Target::Member(member) if member == caller.user() => return Ok(false),
        Target::Member(member) => pending.extend(remove_grant(caller, member, entry.cluster.as_deref(), author).await?),
        Target::ChangedGrant => return Ok(false),
        Target::Invitation => {}
        Target::AccessCredential => {
            let id = entry.id.as_deref();
            let has_id = |credential: &Credential| Some(credential.id.as_str()) == id;
            deploy::access::revoke_credentials(&caller.workspace(), removed.cluster_of(entry)?, &has_id).await?;
        }
        Target::Object(collection) => {
            return revoke_object(caller, removed.cluster_of(entry)?, collection, entry, author.as_str()).await;
        }
    }
    Ok(true)
}

/// Removes the grant that `author` has added for `scope`. Returns `None` if no role of the member has fallen.
async fn remove_grant(caller: &Caller, member: &Did, scope: Option<&str>, author: &Did) -> Result<Option<Removed>> {
    let _lock = caller.gateway.lock_account(&caller.account.did).await;
    caller.revalidate().await?;
    let clusters = caller.gateway.clusters_of(&caller.account).await?;
    let members = current_members(caller, &clusters).await?;
    let Some(previous) = members.into_iter().find(|membership| membership.member == *member) else { return Ok(None) };
    let mut membership = previous.clone();
    membership.grants.retain(|grant| {
        grant.has_earlier_author || grant.cluster_name() != scope || grant.created_by.as_ref() != Some(author)
    });
    let clusters = replace(caller, Some(&previous), &membership, &clusters).await?;
    if membership.includes(&previous) {
        return Ok(None);
    }
    Ok(Some(Removed { membership, scope: scope.map(str::to_owned), clusters }))
}

/// Deletes a certificate request of the member, or removes their name from a binding. Returns `false` if the object may
/// still grant access that they have given.
///
/// It deletes no binding and no Secret. Their annotation does not prove who created them: a change of the subjects
/// replaces it, a copy keeps it, and a client can add it.
async fn revoke_object(
    caller: &Caller,
    cluster: &Cluster,
    collection: &Collection,
    entry: &Entry,
    did: &str,
) -> Result<bool> {
    let client = caller.client_of(cluster);
    let objects = client.dynamic(collection.api_kind());
    let namespace = entry.namespace.as_deref().unwrap_or_default();
    let Some(mut object) = objects.get(namespace, &entry.name).await? else { return Ok(true) };
    if collection.records_creator() && collection.concerns(&object, did) {
        let options = DeleteOptions::of_uid(object["metadata"]["uid"].as_str().unwrap_or_default());
        objects.delete(namespace, &entry.name, &options).await?;
        return Ok(true);
    }
    let subjects = elements(&object["subjects"]);
    if subjects.iter().any(|subject| is_user(subject, did)) {
        let others: Value = subjects.iter().filter(|subject| !is_user(subject, did)).cloned().collect();
        object["subjects"] = others;
        objects.update(namespace, &entry.name, &object).await?;
    }
    Ok(!collection.concerns(&object, did))
}
