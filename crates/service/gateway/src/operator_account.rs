//! The rights of the operator account, whose clusters are those in `root`.
//!
//! The components below the gateway trust every request for `root`. The account's members and tokens must not inherit
//! that, so only [`Caller::is_operator_account_sign_in`] lifts a limit.

use crate::auth::Caller;
use crate::cluster::name_of;
use crate::limits::Lease;
use crate::service::Gateway;
use crate::sessions::{Session, Sessions, account_key};
use crate::{ApiAddress, ErrorKind, Result};
use api::Cluster;
use atproto::{Did, Handle};
use jiff::Timestamp;
use std::sync::Arc;
use vault::Vault;

/// The name that interfaces show in place of a handle.
pub(crate) const NAME: &str = "operator";

/// Whether the operator account has a token with which another party can run code on this host's nodes.
pub async fn operator_has_tokens(vault: Arc<dyn Vault>) -> Result<bool> {
    let sessions = Sessions::new(vault);
    for path in sessions.credential_paths(&account_key(&Did::operator())).await? {
        if let Some(session) = sessions.get(&path).await?
            && session.delegates_workloads()
            && session.expires_at > Timestamp::now()
        {
            return Ok(true);
        }
    }
    Ok(false)
}

impl Caller {
    /// Whether the server's operator has signed in, and acts in their own account.
    pub(crate) fn is_operator_account_sign_in(&self) -> bool {
        let is_sign_in = self.session.as_ref().is_some_and(Session::is_sign_in);
        self.account.did.is_operator() && self.member.is_none() && is_sign_in
    }

    /// Whether the caller is a member or a token of the operator account.
    fn is_delegate_of_operator(&self) -> bool {
        self.account.did.is_operator() && !self.is_operator_account_sign_in()
    }

    pub(crate) fn api_address(&self) -> ApiAddress {
        if self.uses_socket() { ApiAddress::Local } else { ApiAddress::Public }
    }

    /// Lets the delegates of the operator run one copy at a time. The component that copies does so for other accounts.
    pub(crate) fn admit_transfer(&self) -> Result<Option<Lease<Did>>> {
        if !self.is_delegate_of_operator() {
            return Ok(None);
        }
        self.gateway
            .delegated_transfers
            .try_acquire(&self.account.did, 1, "forks, exports, imports and restores")
            .map(Some)
    }

    /// Keeps a delegate of the operator from getting nodes above the limits, whose size a fork would inherit.
    pub(crate) fn check_inherited_node_size(&self, source: &Cluster) -> Result<()> {
        let rules = self.gateway.policy.rules();
        let exceeds =
            |value: Option<i32>, maximum: u32| value.is_some_and(|value| i64::from(value) > i64::from(maximum));
        let nodes = &source.spec.nodes;
        let is_too_large =
            exceeds(nodes.cpus, rules.max_node_cpus) || exceeds(nodes.memory_mi_b, rules.max_node_memory_mib);
        if self.is_delegate_of_operator() && is_too_large {
            let message = format!(
                "only the operator can fork {:?}, because its nodes exceed {} CPU(s) or {} MiB; ask the operator to \
                 raise the maximum size of a node",
                name_of(source),
                rules.max_node_cpus,
                rules.max_node_memory_mib
            );
            return Err(ErrorKind::Forbidden.with(message));
        }
        Ok(())
    }
}

impl Gateway {
    /// Fails if `did` is the operator account, and this host would run the workloads of its tokens unconfined. A member
    /// needs no such check, because such a host admits no other account.
    pub(crate) fn check_token_is_confined(&self, did: &Did) -> Result<()> {
        match &self.options.reason_to_refuse_tokens {
            Some(reason) if did.is_operator() => {
                Err(ErrorKind::Forbidden.with(format!("the operator account cannot use tokens: {reason}")))
            }
            _ => Ok(()),
        }
    }

    /// Fails if a new member of the operator account could not sign in. By default, only the operator can.
    pub(crate) async fn check_member_is_admitted(&self, did: &Did, handle: Option<&Handle>) -> Result<()> {
        match self.policy.check(did, handle).await {
            Err(error) if error.kind == ErrorKind::Forbidden && did.is_atproto_account() => {
                let name = handle.map_or(did.as_str(), Handle::as_str);
                Err(ErrorKind::Forbidden.with(format!(
                    "{name} cannot sign in to this server; the operator must first run `serve` with \
                     --allow-account {name}"
                )))
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn admits_other_accounts(&self) -> bool {
        self.policy.rules().admits_atproto_accounts() || self.options.issuers.has_rules()
    }

    /// Fails if the sign-in policy admits no user who could accept an invitation.
    pub(crate) fn check_anyone_is_admitted(&self) -> Result<()> {
        if self.admits_other_accounts() {
            return Ok(());
        }
        Err(ErrorKind::Forbidden.with(
            "only the operator can sign in to this server, so no other user could accept the invitation; first run \
             `serve` with --allow-account HANDLE or --issuers-file FILE",
        ))
    }
}
