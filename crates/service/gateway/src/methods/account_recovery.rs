//! `revokeAllAccess`, which ends all that the thief of a session may have created at the gateway.

pub(crate) mod shared_accounts;

use super::Call;
use crate::Result;
use crate::auth::Caller;
use crate::members::report::{Entry, Report};
use crate::members::{Grant, LockedAccount, Membership};
use api::account::Denial;
use atproto::Did;
use market::Repository;
use serde_json::{Value, json};

/// Like `revokeIdentity`, but also removes the members, and revokes every credential that the caller can create.
pub(crate) async fn revoke_all(Call { caller, .. }: Call) -> Result<Value> {
    let (gateway, did) = (&caller.gateway, &caller.account.did);
    // The denial is first, so that the thief can create nothing more.
    if did.is_operator() {
        // This account is never denied. The operator can repeat the call on the server's host without a session.
        gateway.revoke_account(did, Denial::User).await?;
    } else {
        let _lock = gateway.lock_account(did).await;
        gateway.control_plane.deny(did, Denial::User).await?;
    }
    let mut report = Report::default();
    revoke_in_own_account(&caller, &mut report).await?;
    // The thief may have the key of any VM, and needs no gateway to use it.
    report.revoked.extend(gateway.release_vms(did).await?.iter().map(|name| Entry::new("VM", name, None)));
    // A failure in one account must not keep the credentials in the others valid.
    let mut failure = None;
    // A user whom the operator has suspended must not change the accounts of others.
    if gateway.control_plane.denial(did).await? != Some(Denial::Operator) {
        for membership in gateway.sessions.memberships_of(did).await? {
            match shared_accounts::revoke(gateway, &membership.owner, did).await {
                Ok(shared) => report.add_shared(&membership.owner, shared),
                Err(error) => failure = Some(error),
            }
        }
    }
    remove_ssh_keys(&caller, &mut report).await;
    if let Some(error) = failure {
        return Err(error);
    }
    // The sessions are last, so that the client can repeat the call after a failure.
    gateway.revoke_account(did, Denial::User).await?;
    tracing::info!(%did, revoked = report.revoked.len(), "revoked all access to an account");
    Ok(json!(report))
}

async fn revoke_in_own_account(caller: &Caller, report: &mut Report) -> Result<()> {
    let Caller { gateway, account, .. } = caller;
    let locked = LockedAccount::new(gateway, account).await?;
    locked.revoke_in_deleted_clusters(None, None).await?;
    locked.remove_dormant_grants(None, |_: &Did, _: &Grant| true, report).await?;
    let clusters = gateway.control_plane.all_clusters(account).await?;
    for credential in locked.credentials(&clusters, report).await? {
        locked.revoke(credential, report).await?;
    }
    for token in gateway.sessions.registry_tokens(&account.did).await? {
        gateway.sessions.delete(&token).await?;
        if let Some(scope) = token.registry.as_ref().filter(|_| token.is_valid_for(account)) {
            report.revoked.push(Entry::new("RegistryToken", &scope.name, None));
        }
    }
    // The denial has revoked their kubeconfigs.
    for membership in locked.members().await? {
        report.revoked.extend(membership.grants.iter().map(|grant| membership.entry(grant)));
        locked.save(&Membership { grants: Vec::new(), ..membership }).await?;
    }
    // A cluster that was being deleted may have been kept with the links that it had before this call.
    locked.revoke_in_deleted_clusters(None, None).await
}

/// The keys are in the user's repository, whose outage must not block the sign-out.
async fn remove_ssh_keys(caller: &Caller, report: &mut Report) {
    let (gateway, did) = (&caller.gateway, &caller.account.did);
    let Some(ssh) = &gateway.options.ssh else { return };
    if !did.is_atproto_account() {
        return;
    }
    let keys = match ssh.keys(did).await {
        Ok(keys) => keys,
        Err(error) => {
            tracing::warn!(%did, %error, "cannot list the SSH keys to delete");
            report.add_remaining(Entry::new("SshKey", "(the list could not be read)", None));
            return;
        }
    };
    let repository = Repository::oauth(gateway.oauth.clone(), did.clone());
    for key in keys {
        let name = key["name"].as_str().unwrap_or_default();
        let rkey = key["rkey"].as_str().unwrap_or_default();
        let entry = Entry { id: Some(rkey.to_owned()), ..Entry::new("SshKey", name, None) };
        match ssh.remove_key(&repository, rkey).await {
            Ok(_) => report.revoked.push(entry),
            Err(error) => {
                tracing::warn!(%did, rkey, %error, "cannot delete an SSH key");
                report.add_remaining(entry);
            }
        }
    }
}
