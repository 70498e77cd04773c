//! Ties each credential to the person who holds it: to their admission, their role and, if they use an issuer, their last
//! sign-in.

use super::Caller;
use crate::issuers::AccessLevel;
use crate::service::Gateway;
use crate::sessions::Session;
use crate::{AccountDirectory, CliHint as _, ErrorKind, Result};
use api::account::{Denial, MemberRole};
use atproto::{Did, Handle};
use jiff::Timestamp;
use std::time::Duration;

/// Returns the holder of a credential of the account `did`, and the level that they need for it.
fn holder_of<'a>(did: &'a Did, session: Option<&'a Session>) -> (&'a Did, AccessLevel) {
    let Some(session) = session else { return (did, AccessLevel::Sessions) };
    if session.ends_with_sign_in() {
        return (did, AccessLevel::Sessions);
    }
    let creator = session.api.as_ref().and_then(|scope| scope.created_by.as_ref());
    (creator.unwrap_or(did), AccessLevel::Tokens)
}

/// Fails unless the policy admits the account, and the credential's holder has signed in recently enough.
pub(super) async fn check_policy(
    gateway: &Gateway,
    did: &Did,
    handle: Option<&Handle>,
    session: Option<&Session>,
) -> Result<()> {
    let (holder, level) = holder_of(did, session);
    if holder == did {
        return gateway.policy.check_level(did, handle, level).await;
    }
    gateway.policy.check_level(did, handle, AccessLevel::Members).await?;
    check_creator(gateway, did, holder).await
}

/// Fails unless the member who has created a token or the webhook in the account of `owner` could still do so.
pub(crate) async fn check_creator<C: AccountDirectory + ?Sized>(
    gateway: &Gateway<C>,
    owner: &Did,
    creator: &Did,
) -> Result<()> {
    let membership = gateway.sessions.membership(owner, creator).await?;
    if membership.is_none_or(|membership| membership.role(None) != Some(MemberRole::Admin)) {
        return Err(ErrorKind::Forbidden.with(format!(
            "the token's creator {creator} is no longer an admin of the account; ask its owner to adopt or replace it"
        )));
    }
    check_standing(gateway, creator).await
}

/// Fails if the creator of a token, an invitation or a share link is suspended, deleted or no longer admitted.
pub(crate) async fn check_standing<C: AccountDirectory + ?Sized>(gateway: &Gateway<C>, creator: &Did) -> Result<()> {
    if matches!(gateway.control_plane.denial(creator).await?, Some(Denial::Operator | Denial::Tombstone)) {
        return Err(ErrorKind::Forbidden.with(format!(
            "its creator {creator} is suspended or deleted; ask the account's owner to adopt or replace it"
        )));
    }
    let handle = gateway.control_plane.account(creator).await?.and_then(|account| account.handle);
    gateway.policy.check_level(creator, handle.as_ref(), AccessLevel::Tokens).await
}

impl Caller {
    /// Returns the time at which the credential stops working unless its holder signs in at their issuer again.
    async fn sign_in_deadline(&self) -> Result<Option<Timestamp>> {
        let (holder, level) = holder_of(self.user(), self.session.as_ref());
        let person = self.gateway.policy.people.get(holder).await?;
        Ok(person.map(|person| self.gateway.options.issuers.end_of(&person, level)))
    }

    /// Returns the time until which the session works. A service token and the socket have none.
    pub(crate) async fn session_end(&self) -> Result<Option<Timestamp>> {
        let Some(session) = self.session.as_ref().filter(|session| !session.is_of_socket()) else { return Ok(None) };
        let deadline = self.sign_in_deadline().await?;
        Ok(Some(deadline.map_or(session.expires_at, |deadline| deadline.min(session.expires_at))))
    }

    /// Returns the time that is left until [`Self::sign_in_deadline`].
    pub(crate) async fn sign_in_lifetime(&self) -> Result<Option<Duration>> {
        let deadline = self.sign_in_deadline().await?;
        Ok(deadline.map(|deadline| Duration::try_from(deadline.duration_since(Timestamp::now())).unwrap_or_default()))
    }

    /// Shortens the lifetime of a certificate, which the API server accepts without the gateway's checks. `None` is no
    /// expiry.
    pub(crate) async fn limit_lifetime(&self, requested: Option<Duration>) -> Result<Option<Duration>> {
        let Some(remaining) = self.sign_in_lifetime().await? else { return Ok(requested) };
        let requested = requested.ok_or_else(|| {
            ErrorKind::Forbidden
                .with("your kubeconfigs must expire with your sign-in")
                .with_cli_hint("; use `cluster kubeconfig --exec`, which renews them")
        })?;
        Ok(Some(requested.min(remaining)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sweep::tests::{Fixture, did};

    /// An earlier release has kept the tokens of removed members.
    #[tokio::test]
    async fn a_stored_token_is_refused_unless_its_creator_is_an_administrator() {
        let fixture = Fixture::new();
        let gateway = fixture.gateway("replica", Vec::new()).await;
        let owner = did(0);
        let creator: Did = "did:web:member.test".parse().unwrap();
        let refusal = async || check_creator(&gateway, &owner, &creator).await.unwrap_err().message;
        assert!(refusal().await.contains("no longer an admin"));

        fixture.add_member(&owner).await;
        check_creator(&gateway, &owner, &creator).await.unwrap();
        let mut membership = gateway.sessions.membership(&owner, &creator).await.unwrap().unwrap();
        membership.grants[0].role = MemberRole::Edit;
        gateway.sessions.save_membership(&membership).await.unwrap();
        assert!(refusal().await.contains("no longer an admin"));
    }
}
