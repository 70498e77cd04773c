//! Sends an account's requests to the replica that owns the account.
//!
//! That replica holds the account's locks, limits, contracts and OAuth refreshes. A request is routed by the account
//! that it selects, or else that its credential claims, and the owner authenticates it. The leader creates new
//! accounts, so that their limit is exact, and owns the operator account.

use crate::auth::{Access, Caller};
use crate::control_plane::AccountDirectory;
use crate::issuers::CALLBACK_PREFIX;
use crate::limits::address_key;
use crate::listener::ConnectionPermit;
use crate::members::selection;
use crate::methods::members::invitations::ACCEPT_PATH;
use crate::routes::{self, Handler};
use crate::service::Gateway;
use crate::site::CookieKind;
use crate::{ErrorKind, Result, atproto_relay, registry, renting, sessions, socket, ssh};
use api::Workspace;
use api::account::ROOT;
use atproto::Did;
use atproto::jwt::Unverified;
use atproto::oauth::CallbackParams;
use atproto::service_auth::Claims;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::StatusCode;
use http::request::Parts;
use hyper::upgrade::OnUpgrade;
use std::net::IpAddr;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::{Duration, Instant};
use transport::owners::{Outcome, Upstreams};

/// The name under which the gateways of the replicas reach each other.
pub(crate) const SERVICE: &str = "gateway";
/// This is only a fallback. The owner pings its WebSockets, and applies the limits to them.
const UPGRADE_IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// The owner's response, or the request if this replica must serve it.
pub(crate) type Routed = ControlFlow<Response, Request>;

/// The account that a request claims to be for.
struct Subject {
    /// The name of the account's Workspace.
    workspace: String,
    credential: Credential,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Credential {
    /// A session, a registry token or a member's credential, with which a request cannot create the account.
    Session,
    ServiceToken,
    /// The callback of a browser's sign-in.
    SignIn,
}

/// Forwards a request unless this replica is responsible for it. `address` is that of the client.
pub(crate) async fn route(
    gateway: &Arc<Gateway>,
    upstreams: &Upstreams<Body>,
    address: IpAddr,
    request: Request,
) -> Result<Routed> {
    if atproto_relay::is_route(gateway, request.uri().path()) {
        return forward(gateway, upstreams, ROOT, request).await;
    }
    let (parts, body) = request.into_parts();
    let subject = find_subject(gateway, address, &parts).await?;
    let request = Request::from_parts(parts, body);
    let Some(Subject { workspace, credential }) = subject else { return Ok(ControlFlow::Continue(request)) };
    if let Some(account) = gateway.account_id(&workspace).await? {
        return forward(gateway, upstreams, &account, request).await;
    }
    if credential == Credential::Session {
        return Ok(ControlFlow::Continue(request));
    }
    let request = match forward(gateway, upstreams, ROOT, request).await? {
        ControlFlow::Continue(request) if credential == Credential::ServiceToken => request,
        routed => return Ok(routed),
    };
    // The first call creates the account, which may then belong to another replica.
    let (parts, body) = request.into_parts();
    create_account(gateway, &parts).await?;
    let account = gateway.account_id(&workspace).await?;
    forward(gateway, upstreams, account.as_deref().unwrap_or(ROOT), Request::from_parts(parts, body)).await
}

/// Returns `None` if every replica can serve the request, or reject it.
async fn find_subject(gateway: &Gateway, address: IpAddr, parts: &Parts) -> Result<Option<Subject>> {
    let path = parts.uri.path();
    let route = routes::find(path).filter(|_| !renting::is_route(path));
    let is_callback = route.is_some_and(|route| matches!(route.handler, Handler::SignInCallback));
    let needs_credential = route
        .is_some_and(|route| route.is_authenticated() || matches!(route.handler, Handler::ExportLink))
        || ssh::is_route(path)
        || image_registry::api::is_route(path);
    if !is_callback && !needs_credential {
        return Ok(None);
    }
    if socket::is_from_socket(&parts.extensions) {
        let account = selection::of_request(parts)?.unwrap_or_else(Did::operator);
        return Ok(Some(Subject::of(&account, Credential::Session)));
    }
    gateway.routing_rates.check(address_key(address), 1, Instant::now())?;
    if is_callback {
        let Ok(params) = CallbackParams::from_query(parts.uri.query().unwrap_or_default()) else { return Ok(None) };
        if path.starts_with(CALLBACK_PREFIX) {
            let pending = gateway.issuer_sign_ins.get(&params.state).await?;
            let did = pending.as_ref().and_then(|pending| pending.did());
            return Ok(did.map(|did| Subject::of(did, Credential::SignIn)));
        }
        let pending = gateway.sign_ins.get(&params.state).await?;
        return Ok(pending.map(|pending| Subject::of(pending.did(), Credential::SignIn)));
    }
    if let Some(owner) = selection::of_request(parts)? {
        return Ok(Some(Subject::of(&owner, Credential::Session)));
    }
    let token = registry::presented_token(&parts.headers);
    let token = token.or_else(|| gateway.site.cookie(&parts.headers, CookieKind::Session));
    let subject = token.as_deref().and_then(Subject::of_token);
    // The caller is not a member yet, but the new membership needs the lock of its owner.
    if path == ACCEPT_PATH
        && subject.as_ref().is_some_and(|subject| subject.credential == Credential::Session)
        && let Some(owner) = selection::named_by(parts)?
    {
        return Ok(Some(Subject::of(&owner, Credential::Session)));
    }
    Ok(subject)
}

impl Subject {
    fn of(did: &Did, credential: Credential) -> Self {
        Self { workspace: sessions::account_key(did), credential }
    }

    fn of_token(token: &str) -> Option<Self> {
        match sessions::account_key_in(token) {
            Some(key) => Some(Self { workspace: key.to_owned(), credential: Credential::Session }),
            None => Some(Self::of(&Unverified::<Claims>::parse(token)?.claims.iss, Credential::ServiceToken)),
        }
    }
}

async fn create_account(gateway: &Arc<Gateway>, parts: &Parts) -> Result<()> {
    gateway.site.check_host(&parts.headers)?;
    gateway.site_of(&parts.headers).check_origin(&parts.headers)?;
    let route = routes::find(parts.uri.path());
    let access = match route.map(|route| &route.handler) {
        Some(Handler::Method { access, .. }) => *access,
        _ => Access::Full,
    };
    Caller::authenticate(gateway, parts, route.and_then(|route| route.nsid()), access).await.map(drop)
}

async fn forward(gateway: &Gateway, upstreams: &Upstreams<Body>, cluster: &str, request: Request) -> Result<Routed> {
    let client_upgrade = request.extensions().get::<OnUpgrade>().cloned();
    let permit = request.extensions().get::<Arc<ConnectionPermit>>().cloned();
    let note = if socket::is_from_socket(request.extensions()) { socket::FORWARDING_NOTE } else { "" };
    let outcome = upstreams.forward(cluster, note, request).await;
    let mut response = match outcome.map_err(|error| ErrorKind::ClusterUnavailable.with(error))? {
        Outcome::Local(request) => return Ok(ControlFlow::Continue(request)),
        Outcome::Response(response) => response,
    };
    if response.status() == StatusCode::SWITCHING_PROTOCOLS
        && let Some(client) = client_upgrade
    {
        let (owner, shutdown) = (hyper::upgrade::on(&mut response), gateway.shutdown.clone());
        runtime::spawn(async move {
            let _permit = permit;
            // A WebSocket marks its own end, so its client detects a cut without a reset.
            let copy = transport::proxy::copy_upgraded(client, owner, UPGRADE_IDLE_TIMEOUT);
            if let Some(Err(error)) = shutdown.unless_triggered(copy).await {
                tracing::debug!(%error, "a forwarded WebSocket failed");
            }
        });
    }
    Ok(ControlFlow::Break(response.map(Body::new)))
}

impl<C: AccountDirectory + ?Sized> Gateway<C> {
    /// Whether this replica is responsible for the account of a DID. The leader is, if there is no such account.
    pub(crate) async fn owns(&self, did: &Did) -> Result<bool> {
        self.owns_workspace(&sessions::account_key(did)).await
    }

    /// Like [`Self::owns`], for the name of the account's Workspace.
    pub(crate) async fn owns_workspace(&self, workspace: &str) -> Result<bool> {
        let Some(owners) = &self.options.owners else { return Ok(true) };
        let account = self.account_id(workspace).await?;
        Ok(owners.is_local(account.as_deref().unwrap_or(ROOT)))
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.options.owners.as_ref().is_none_or(|owners| owners.is_local(ROOT))
    }

    /// Returns the logical cluster of an account's Workspace. The operator account has none, and its ID is [`ROOT`].
    #[expect(clippy::disallowed_methods, reason = "only the operator writes this Workspace")]
    pub(crate) async fn account_id(&self, workspace: &str) -> Result<Option<String>> {
        if workspace == sessions::account_key(&Did::operator()) {
            return Ok(Some(ROOT.to_owned()));
        }
        let root = self.control_plane.root_client();
        let workspace: Option<Workspace> = root.get("", workspace).await?;
        Ok(workspace.and_then(|workspace| workspace.spec.cluster))
    }
}
