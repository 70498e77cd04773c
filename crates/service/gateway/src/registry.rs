//! Serves each account's container registry below `/v2/`.
//!
//! An image name does not contain its account. The credential selects the registry, so a request has no way to name
//! the image or the blob of another account.

pub(crate) mod defaults;
pub(crate) mod images;
pub(crate) mod loaded_images;
pub(crate) mod missing_images;
pub(crate) mod pinning;
pub(crate) mod pull_scope;
pub(crate) mod tokens;

use crate::auth::{Access, Caller};
use crate::limits::Lease;
use crate::members::rights;
use crate::service::Gateway;
use crate::sessions::{Session, SessionKind};
use crate::transfers::until_access_ends;
use crate::{Account, Error, ErrorKind, Result};
use async_trait::async_trait;
use atproto::Did;
use axum::body::Body;
use axum::response::Response;
use controller_runtime::Reservation;
use data_encoding::BASE64;
use futures_util::{StreamExt, TryStreamExt};
use gateway_protocol::registry_hosts;
use http::request::Parts;
use http::{HeaderMap, header};
use image_registry::{Quota, Reference, Registry, Storage, api};
use runtime::KeyedGuard;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Docker sends all layers of an image at once, and does not wait after a 429. So an account's surplus requests wait,
/// until it has this many times its limit.
const QUEUE_FACTOR: usize = 4;
const QUEUE_TIMEOUT: Duration = Duration::from_secs(600);
/// The charge for the buffers of one request. A charge of up to 1 MiB would take the room that is kept for heartbeats.
const REQUEST_BYTES: u64 = 1280 << 10;
const BUDGET_RETRY_DELAY: Duration = Duration::from_millis(500);

/// A place in the account's queue, its turn, and its charge.
type Permit = (Lease<Did>, KeyedGuard<Did>, Reservation);

/// Locates the registries of accounts.
#[async_trait]
pub trait Registries: Send + Sync + 'static {
    /// Returns the account's registry. [`ControlPlane::usage`](crate::ControlPlane::usage) must count it among the
    /// account's volumes.
    async fn open(&self, account: &Account) -> Result<Registry>;

    /// Lists the images of the account's registry that the workloads in any of its clusters name, also in stopped ones.
    async fn images_in_use(&self, account: &Account) -> Result<Vec<Reference>>;

    /// Lists the names, with their host, by which the workloads of one cluster refer to its account's registry.
    async fn images_of_cluster(&self, logical_cluster: &str) -> Result<Vec<String>>;
}

impl std::fmt::Debug for dyn Registries {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Registries")
    }
}

impl Gateway {
    fn registry_host(&self) -> String {
        registry_hosts(&self.options.public_url).swap_remove(0)
    }
}

impl Caller {
    fn registries(&self) -> Result<&dyn Registries> {
        let missing = || ErrorKind::MethodNotImplemented.with("this gateway has no registry");
        self.gateway.options.registries.as_deref().ok_or_else(missing)
    }

    async fn registry(&self) -> Result<Registry> {
        self.registries()?.open(&self.account).await
    }
}

#[async_trait]
impl Quota for Caller {
    async fn storage(&self) -> image_registry::Result<Storage> {
        // Only the free space of the disk limits the operator account.
        if self.account.did.is_operator() {
            return Ok(Storage::new(u64::MAX, 0));
        }
        let report = self.gateway.control_plane.usage(&self.account).await.map_err(to_registry_error)?;
        Ok(Storage::new(report.limits.volume_bytes, report.usage.volume_bytes))
    }
}

/// Serves a request of the OCI distribution API. A transfer ends when the caller's access does.
pub(crate) async fn serve(gateway: &Arc<Gateway>, address: IpAddr, parts: Parts, body: Body) -> Response {
    let body = body.into_data_stream().map_err(io::Error::other).boxed();
    let (caller, registry, permit) = match admit(gateway, address, &parts).await {
        Ok(admitted) => admitted,
        Err(error) => return api::reject(&to_registry_error(error), body).map(Body::from_stream),
    };
    let is_download = parts.method.is_safe();
    // Both bodies hold the permit, because a write outlasts a client that disconnects, and a download outlasts this call.
    let permit = Arc::new(permit);
    let body = holding(until_access_ends(body, caller.clone()), permit.clone());
    let response = api::serve(registry, caller.clone(), parts, body).await;
    response.map(|body| {
        let body = if is_download { until_access_ends(body, caller) } else { body };
        Body::from_stream(holding(body, permit))
    })
}

fn holding(body: api::Body, permit: Arc<Permit>) -> api::Body {
    body.inspect(move |_| {
        let _held = &permit;
    })
    .boxed()
}

async fn admit(gateway: &Arc<Gateway>, address: IpAddr, parts: &Parts) -> Result<(Arc<Caller>, Registry, Permit)> {
    gateway.check_rate(address, parts)?;
    gateway.check_host(parts)?;
    gateway.site_of(&parts.headers).check_origin(&parts.headers)?;
    let unauthorized = || {
        ErrorKind::Unauthorized.with(
            "the registry token is missing, expired or revoked; run `socialweb login` and `registry install-helper`, or \
             log in with a token from `socialweb registry token create` as the password",
        )
    };
    let session = find_session(gateway, parts).await?.ok_or_else(unauthorized)?;
    let is_pull_only = session.registry.as_ref().is_some_and(|scope| scope.pull_only);
    let caller = match Caller::admit(gateway, parts, session.did.clone(), Some(session), Access::Full).await {
        Err(error) if error.kind == ErrorKind::Unauthorized => return Err(unauthorized()),
        caller => caller?,
    };
    if is_pull_only && !parts.method.is_safe() {
        return Err(ErrorKind::Forbidden.with("this token can only pull; create one without --pull-only"));
    }
    if let Some(permissions) = caller.permissions() {
        permissions.check_registry_request(&parts.method, parts.uri.path())?;
        if let Some(cluster) = permissions.loading_cluster(&parts.method, parts.uri.path()) {
            caller.check_image_load(cluster).await?;
        }
    }
    if let Some(member) = &caller.member {
        rights::check_registry_request(&member.membership, &parts.method, parts.uri.path())?;
    }
    let limit = gateway.options.limits.registry_requests_per_account;
    let did = &caller.account.did;
    let lease =
        caller.lease(&gateway.registry_requests, did, limit.saturating_mul(QUEUE_FACTOR), "registry requests")?;
    let turn =
        tokio::time::timeout(QUEUE_TIMEOUT, gateway.registry_turns.acquire(did.clone())).await.map_err(|_| {
            ErrorKind::RateLimitExceeded
                .with(format!("the account's {limit} other registry requests are still running"))
        })?;
    let permit = (lease, turn, reserve_buffers(&caller).await?);
    let registry = caller.registry().await?;
    Ok((Arc::new(caller), registry, permit))
}

/// Waits for room in the account's memory budget, because Docker does not repeat a request after a 429.
async fn reserve_buffers(caller: &Caller) -> Result<Reservation> {
    let started_at = Instant::now();
    let mut reservation = caller.budget.reservation();
    while let Err(error) = reservation.add_bytes(REQUEST_BYTES).await {
        if started_at.elapsed() > QUEUE_TIMEOUT {
            return Err(error.into());
        }
        tokio::time::sleep(BUDGET_RETRY_DELAY).await;
    }
    Ok(reservation)
}

/// Finds the token or the command-line session of a request.
async fn find_session(gateway: &Gateway, parts: &Parts) -> Result<Option<Session>> {
    if crate::socket::is_from_socket(&parts.extensions) {
        return Ok(Some(Session::of_socket()));
    }
    let Some(token) = presented_token(&parts.headers) else { return Ok(None) };
    if let Some(registry_token) = gateway.sessions.find_registry_token(&token).await? {
        return Ok(Some(registry_token));
    }
    if let Some(api_token) = gateway.sessions.find_api_token(&token).await? {
        return Ok(Some(api_token));
    }
    Ok(gateway.sessions.find(&token).await?.filter(|session| session.kind == SessionKind::Cli))
}

/// Returns the bearer token, or the password of HTTP Basic authentication. The user name has no meaning.
pub(crate) fn presented_token(headers: &HeaderMap) -> Option<String> {
    let (scheme, value) = headers.get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    match scheme.to_ascii_lowercase().as_str() {
        "bearer" => Some(value.trim().to_owned()),
        "basic" => {
            let credential = String::from_utf8(BASE64.decode(value.trim().as_bytes()).ok()?).ok()?;
            // The user name may be a DID, which contains colons.
            credential.rsplit_once(':').map(|(_, password)| password.to_owned())
        }
        _ => None,
    }
}

fn to_registry_error(error: Error) -> image_registry::Error {
    use image_registry::ErrorKind as RegistryKind;
    let kind = match error.kind {
        ErrorKind::Unauthorized => RegistryKind::Unauthorized,
        ErrorKind::Forbidden | ErrorKind::IdentityRevoked | ErrorKind::InvalidHost => RegistryKind::Denied,
        ErrorKind::RateLimitExceeded => RegistryKind::TooManyRequests,
        ErrorKind::MethodNotImplemented => RegistryKind::PathUnknown,
        _ => RegistryKind::Unavailable,
    };
    kind.with(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_the_password_or_the_bearer_token() {
        for (value, expected) in [
            (format!("Basic {}", BASE64.encode(b"did:plc:a:token")), Some("token")),
            ("bearer token".to_owned(), Some("token")),
            ("Basic token".to_owned(), None),
            ("Digest token".to_owned(), None),
        ] {
            let headers = HeaderMap::from_iter([(header::AUTHORIZATION, value.parse().unwrap())]);
            assert_eq!(presented_token(&headers).as_deref(), expected, "{value}");
        }
    }
}
