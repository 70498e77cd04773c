//! Authenticates a request by its bearer token, its session cookie or the Unix socket, and authorizes the account.
//!
//! Each user has a permanent ID (DID). An AT Protocol account also has a user name (handle). A person who signs in through
//! an issuer has none, and their access ends unless they sign in again; see `person`.
//!
//! This server (the gateway) issues a session at sign-in. A *service token* is a short-lived JWT that the user's own
//! server signs. It is valid for the one API method that `nsid` names.
//!
//! The operator's sign-in policy must allow the account, and the account must not be *denied* (blocked). Users can
//! block their own account with the API method `revokeIdentity`. That is recorded as `Denial::User`.

pub(crate) mod person;

use crate::control_plane::AccountDirectory;
use crate::limits::{Lease, Leases};
use crate::members::rights::{self, Reach};
use crate::members::{Member, selection};
use crate::permissions::Permissions;
use crate::service::Gateway;
use crate::sessions::{Session, SessionKind, TOKEN_PREFIX, api_tokens};
use crate::{Account, CliHint as _, Error, ErrorKind, Result, socket};
use api::Workspace;
use api::account::{Denial, workspace_name};
use atproto::{Did, ResolveError, service_auth};
use controller_runtime::CallBudget;
use http::header;
use http::request::Parts;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often an open stream checks its access again. Some changes, such as a new result of the sign-in policy, send no
/// notification.
const REVALIDATION_INTERVAL: Duration = Duration::from_secs(5);

/// The requirement that a method places on the account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// The policy admits the account, and it is not denied.
    Full,
    /// Like `Full`, but users who blocked their own account may still call with a service token.
    Cleanup,
    /// Open to the user of every existing account, because the method only revokes credentials.
    Revoke,
    /// Like `Full`, but the caller must be an operator, and have a session.
    Operator,
}

/// An authenticated and authorized account.
pub(crate) struct Caller {
    pub(crate) gateway: Arc<Gateway>,
    /// The account on which the request acts, and whose limits apply.
    pub(crate) account: Account,
    /// Set if that is not the user's own account.
    pub(crate) member: Option<Member>,
    /// The other account that the request names. Unlike `member`, it is also set for a personal route, unchecked.
    pub(crate) selected: Option<Did>,
    /// `None` for a service token.
    pub(crate) session: Option<Session>,
    /// Pays for everything that the call parses.
    pub(crate) budget: CallBudget,
    /// The user's name, if they sign in through an issuer.
    pub(crate) name: Option<String>,
    access: Access,
}

impl Caller {
    /// Authenticates a request, and creates the account on its first call. Without an `nsid`, only sessions are accepted.
    pub(crate) async fn authenticate(
        gateway: &Arc<Gateway>,
        parts: &Parts,
        nsid: Option<&str>,
        access: Access,
    ) -> Result<Self> {
        let (did, session) = identify(gateway, parts, nsid).await?;
        let caller = Self::admit(gateway, parts, did, session, access).await?;
        if let Some(permissions) = caller.permissions() {
            permissions.check_route(nsid)?;
        }
        Ok(caller)
    }

    /// The DID under which the user acts.
    pub(crate) fn user(&self) -> &Did {
        self.member.as_ref().map_or(&self.account.did, |member| &member.account.did)
    }

    /// The limits of a pipeline's token. Any other caller has all rights of the account.
    pub(crate) fn permissions(&self) -> Option<&Permissions> {
        Some(&self.session.as_ref()?.api.as_ref()?.permissions)
    }

    /// Whether the request has arrived on the Unix socket.
    pub(crate) fn uses_socket(&self) -> bool {
        self.session.as_ref().is_some_and(Session::is_of_socket)
    }

    /// Counts a use of `resource` against the limit of `did`. A script on the socket has no limit, and must not take
    /// the places of the operator's browser and pipelines.
    pub(crate) fn lease(&self, leases: &Leases<Did>, did: &Did, limit: usize, resource: &str) -> Result<Lease<Did>> {
        if self.uses_socket() { Ok(Leases::uncounted(did)) } else { leases.try_acquire(did, limit, resource) }
    }

    /// Authorizes a user whose credential has been verified.
    pub(crate) async fn admit(
        gateway: &Arc<Gateway>,
        parts: &Parts,
        did: Did,
        session: Option<Session>,
        access: Access,
    ) -> Result<Self> {
        // A stolen credential must not be able to block its own revocation by exhausting the rate limit.
        let is_rate_limited = access != Access::Revoke && !socket::is_from_socket(&parts.extensions);
        if is_rate_limited {
            gateway.account_rates.check(did.clone(), 1, Instant::now())?;
        }
        let selected = selection::named_by(parts)?.filter(|owner| *owner != did);
        let reach = rights::reach(parts.uri.path());
        let owner = if reach == Reach::Personal { None } else { selected.as_ref() };
        let own_access = if owner.is_some() { Access::Full } else { access };
        let own_account = match authorize(gateway, &did, session.as_ref(), own_access).await? {
            Some(account) => account,
            // Only the leader creates accounts, and this request has reached the replica of the owner.
            None if owner.is_some() => {
                return Err(ErrorKind::Forbidden.with("a member must sign in to this gateway once"));
            }
            None => {
                let identity = gateway.resolver.resolve(&did.clone().into()).await.map_err(resolve_error)?;
                gateway.ensure_account(&did, identity.handle.as_ref()).await?
            }
        };
        crate::audit::set_account(parts, &did);
        if crate::renting::needs_atproto_account(parts.uri.path()) {
            crate::renting::check_atproto_account(&did)?;
        }
        let name = gateway.policy.people.name_of(&did).await?;
        if let Some(token) = session.as_ref().filter(|session| !session.is_sign_in()) {
            crate::audit::set_token(parts, crate::registry::tokens::public_id(token));
        }
        let (account, member) = match owner {
            Some(owner) => {
                crate::audit::set_owner(parts, owner);
                let (account, member) = admit_member(gateway, own_account, session.as_ref(), owner, reach).await?;
                if is_rate_limited {
                    gateway.account_rates.check(owner.clone(), 1, Instant::now())?;
                }
                (account, Some(member))
            }
            None => (own_account, None),
        };
        // A full budget must not block a revocation, a deletion or the operator. The input of their methods is small.
        let budget = match access {
            Access::Full => gateway.control_plane.call_budget(&account).await?,
            Access::Cleanup => gateway.control_plane.call_budget(&account).await?.without_memory_limit(),
            Access::Revoke | Access::Operator => CallBudget::unlimited(),
        };
        Ok(Self { gateway: gateway.clone(), account, member, selected, session, budget, name, access })
    }

    /// Checks that the caller is still authorized.
    pub(crate) async fn revalidate(&self) -> Result<()> {
        let access = if self.member.is_some() { Access::Full } else { self.access };
        authorize(&self.gateway, self.user(), self.session.as_ref(), access).await?.ok_or_else(session_ended)?;
        if let Some(Member { membership: admitted, .. }) = &self.member {
            let (_, current) = self.gateway.membership(&admitted.owner, &admitted.member).await?;
            if !current.includes(admitted) {
                return Err(ErrorKind::Forbidden.with("your role as a member has changed; try again"));
            }
        }
        if let Some(session) = &self.session {
            self.gateway.sessions.get(&session.path).await?.ok_or_else(session_ended)?;
        }
        Ok(())
    }

    /// Waits until an open stream must end, and returns the reason.
    pub(crate) async fn wait_for_access_end(&self) -> Error {
        let sign_outs = self.gateway.sign_outs.acquire(self.account.did.clone());
        let revoked = async {
            loop {
                let signed_out = sign_outs.value().notified();
                if let Err(error) = self.revalidate().await {
                    return error;
                }
                let _ = tokio::time::timeout(REVALIDATION_INTERVAL, signed_out).await;
            }
        };
        tokio::select! {
            error = revoked => error,
            () = tokio::time::sleep(self.gateway.options.limits.stream_lifetime) => {
                ErrorKind::TokenExpired.with("the stream has reached its maximum duration; connect again")
            }
            () = self.gateway.shutdown.triggered() => ErrorKind::ClusterUnavailable.with("the server is stopping"),
        }
    }

    /// Like [`Self::wait_for_access_end`], for a shell. It cannot be resumed like a subscription, so it lasts as long as
    /// the caller's session. With a service token, which cannot be revoked, the usual limit applies.
    pub(crate) async fn wait_for_shell_end(&self) -> Error {
        loop {
            let error = self.wait_for_access_end().await;
            if error.kind != ErrorKind::TokenExpired || self.session.is_none() {
                return error;
            }
        }
    }
}

/// Checks that a user's role allows a route in the account of `owner`, and returns that account.
async fn admit_member(
    gateway: &Gateway,
    own_account: Account,
    session: Option<&Session>,
    owner: &Did,
    reach: Reach,
) -> Result<(Account, Member)> {
    let (account, membership) = gateway.membership(owner, &own_account.did).await?;
    if let Some(token) = session.filter(|session| !session.is_sign_in()) {
        let shared = token.registry.as_ref().and_then(|scope| scope.shared.as_ref());
        if shared.is_none_or(|shared| shared.membership_id != membership.id) {
            return Err(session_ended());
        }
    }
    let needed = rights::check_route(&membership, reach)?;
    Ok((account, Member { account: own_account, membership, needed, access: gateway.control_plane.member_access() }))
}

/// Verifies the request's credential. Returns the user's DID, and the session unless it is a service token.
async fn identify(gateway: &Gateway, parts: &Parts, nsid: Option<&str>) -> Result<(Did, Option<Session>)> {
    if socket::is_from_socket(&parts.extensions) {
        return Ok((Did::operator(), Some(Session::of_socket())));
    }
    let (token, kind) = match bearer_token(parts)? {
        Some(token) if token.starts_with(TOKEN_PREFIX) => (token.to_owned(), SessionKind::Cli),
        Some(token) if token.starts_with(api_tokens::TOKEN_PREFIX) => {
            let token = gateway.sessions.find_api_token(token).await?;
            let token = token.ok_or_else(token_ended)?;
            return Ok((token.did.clone(), Some(token)));
        }
        Some(token) => {
            let nsid = nsid.ok_or_else(|| ErrorKind::Unauthorized.with("this path needs a session; sign in"))?;
            return match gateway.verifier.verify(token, nsid).await {
                Ok(claims) => Ok((claims.iss, None)),
                Err(service_auth::Error::Resolve(error)) => Err(resolve_error(error)),
                Err(error) => Err(ErrorKind::Unauthorized.with(error)),
            };
        }
        None => (session_cookie(gateway, parts)?, SessionKind::Browser),
    };
    let session =
        gateway.sessions.find(&token).await?.filter(|session| session.kind == kind).ok_or_else(session_ended)?;
    Ok((session.did.clone(), Some(session)))
}

fn bearer_token(parts: &Parts) -> Result<Option<&str>> {
    let Some(value) = parts.headers.get(header::AUTHORIZATION) else { return Ok(None) };
    match value.to_str().unwrap_or_default().split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => Ok(Some(token.trim())),
        _ => Err(ErrorKind::Unauthorized.with("the Authorization header must have the form `Bearer TOKEN`")),
    }
}

fn session_cookie(gateway: &Gateway, parts: &Parts) -> Result<String> {
    let token = crate::session_key::join(&gateway.site, &parts.headers);
    let token = token.ok_or_else(|| ErrorKind::Unauthorized.with("sign in, or send a service token"))?;
    // The dispatcher has checked the header's value.
    let needs_origin = !parts.method.is_safe() || parts.headers.contains_key(header::UPGRADE);
    if needs_origin && !parts.headers.contains_key(header::ORIGIN) {
        return Err(ErrorKind::Forbidden.with("a request with a session cookie needs an Origin header"));
    }
    Ok(token)
}

/// Checks that the user has `access`, and returns their account. Returns `None` if they have none yet and may create
/// one.
pub(crate) async fn authorize(
    gateway: &Gateway,
    did: &Did,
    session: Option<&Session>,
    access: Access,
) -> Result<Option<Account>> {
    let account = gateway.control_plane.account(did).await?;
    if let Some(session) = session
        && !account.as_ref().is_some_and(|account| session.is_valid_for(account))
    {
        if access != Access::Revoke && reports_suspension(gateway, session).await? {
            return Err(suspended(gateway, did).await?);
        }
        return Err(session_ended());
    }
    if session.is_some_and(|session| crate::session_key::may_have_leaked(gateway, session)) {
        return Err(session_ended());
    }
    let is_token = session.is_some_and(|session| !session.is_sign_in());
    // Another replica may have created the token.
    if session.is_some_and(Session::delegates_workloads) {
        gateway.check_token_is_confined(did)?;
    }
    if access == Access::Revoke && account.is_some() && !is_token {
        return Ok(account);
    }
    match gateway.control_plane.denial(did).await? {
        Some(Denial::User) if matches!(access, Access::Cleanup | Access::Revoke) && session.is_none() => {}
        // The operator's reason is for the owner, who need not be the holder of a token.
        Some(Denial::Operator) if !is_token => return Err(suspended(gateway, did).await?),
        Some(reason) => return Err(denied(reason)),
        None => {}
    }
    account.as_ref().map_or(Ok(()), check_not_deleting)?;
    // A session relies on the handle that was verified at sign-in, so that it works during a resolver outage.
    let handle = session.and(account.as_ref()).and_then(|account| account.handle.as_ref());
    person::check_policy(gateway, did, handle, session).await?;
    // Any application that the user has authorized may be able to obtain service tokens.
    if access == Access::Operator
        && (!session.is_some_and(Session::is_sign_in) || !gateway.is_operator(did, handle).await)
    {
        return Err(ErrorKind::Forbidden
            .with("this method needs the session of an operator")
            .with_cli_hint("; the server names them with --operator-account"));
    }
    Ok(account)
}

/// Whether a session that is no longer valid tells its user that the account is suspended. A new sign-in would fail.
pub(crate) async fn reports_suspension<C: AccountDirectory + ?Sized>(
    gateway: &Gateway<C>,
    session: &Session,
) -> Result<bool> {
    if !session.is_sign_in() || session.expires_at <= jiff::Timestamp::now() {
        return Ok(false);
    }
    Ok(gateway.control_plane.denial(&session.did).await? == Some(Denial::Operator))
}

/// Returns the error for a suspended account. It has the operator's reason, so the caller must be authenticated.
#[expect(clippy::disallowed_methods, reason = "only the operator writes this Workspace")]
async fn suspended(gateway: &Gateway, did: &Did) -> Result<Error> {
    let workspace: Option<Workspace> =
        gateway.control_plane.root_client().get("", &workspace_name(did.as_str())).await?;
    let mut message = "this account is suspended".to_owned();
    if let Some(reason) = workspace.as_ref().and_then(Workspace::suspension_reason) {
        message = format!("{message}: {reason}");
    }
    message.push_str("; contact the gateway's operator");
    if let Some(contact) = &gateway.options.operator_info.contact {
        message = format!("{message} at {contact}");
    }
    Ok(ErrorKind::IdentityRevoked.with(message))
}

pub(crate) fn check_not_deleting(account: &Account) -> Result<()> {
    if account.deleting { Err(ErrorKind::Forbidden.with("this account is being deleted")) } else { Ok(()) }
}

pub(crate) fn denied(reason: Denial) -> Error {
    ErrorKind::IdentityRevoked.with(match reason {
        Denial::User => "this account's credentials were revoked; sign in to the web console to use it again",
        Denial::Operator => "this account is suspended; contact the gateway's operator",
        Denial::Tombstone => "this account's DID has been deleted",
    })
}

pub(crate) fn token_ended() -> Error {
    ErrorKind::Unauthorized.with("the token has expired or was revoked")
}

pub(crate) fn session_ended() -> Error {
    ErrorKind::Unauthorized.with("the session has ended; sign in again")
}

pub(crate) fn resolve_error(error: ResolveError) -> Error {
    match error {
        ResolveError::Tombstoned(_) => denied(Denial::Tombstone),
        error => ErrorKind::ClusterUnavailable.with(error),
    }
}
