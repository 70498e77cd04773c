//! Connects this server to the SSH gateway, which rents a VM for each SSH session.
//!
//! Users manage their SSH public keys through the routes below `/keys`. The keys are records in the user's own AT
//! Protocol repository, which this server writes with the OAuth tokens from their sign-in. The SSH gateway in turn uses
//! [`Admission`] to apply this server's rules for accounts. A `Did` is an account's ID.

use crate::auth::{Access, Caller, check_not_deleting, denied};
use crate::control_plane::AccountDirectory;
use crate::methods::Input;
use crate::methods::trust::market_error;
use crate::routes::MAX_BODY_BYTES;
use crate::service::Gateway;
use crate::{CliHint as _, ErrorKind, Result};
use async_trait::async_trait;
use atproto::Did;
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use http::{Method, header};
use market::Repository;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;

const KEYS_PATH: &str = "/keys";

/// The SSH gateway, as the web gateway sees it.
#[async_trait]
pub trait SshGateway: Send + Sync + 'static {
    /// Returns the `ssh` field of `getSession`: the public address and the host key.
    fn describe(&self) -> Value;

    /// Lists the account's keys, in the format of `GET /keys`.
    async fn keys(&self, account: &Did) -> market::Result<Vec<Value>>;

    /// Validates and registers a key, and returns the key of its record.
    async fn add_key(&self, repository: &Repository, public_key: &str, name: &str) -> market::Result<String>;

    /// Deletes a key, and returns whether it existed.
    async fn remove_key(&self, repository: &Repository, rkey: &str) -> market::Result<bool>;
}

impl std::fmt::Debug for dyn SshGateway {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SshGateway")
    }
}

/// Applies a running gateway's rules for accounts to a user who has authenticated elsewhere.
#[derive(Clone)]
pub struct Admission(pub(crate) Arc<Gateway>);

impl Admission {
    /// Fails unless the account exists, is not blocked or being deleted, and satisfies the sign-in policy.
    ///
    /// The error is `Forbidden` for a refusal, and `Unavailable` if the decision cannot be made now.
    pub async fn check(&self, did: &Did) -> market::Result<()> {
        self.authorize(did).await.map_err(|error| match error.kind {
            ErrorKind::Forbidden | ErrorKind::IdentityRevoked => market::ErrorKind::Forbidden.error(error),
            _ => market::ErrorKind::Unavailable.error(error),
        })
    }

    async fn authorize(&self, did: &Did) -> Result<()> {
        let gateway = &self.0;
        if let Some(reason) = gateway.control_plane.denial(did).await? {
            return Err(denied(reason));
        }
        let Some(account) = gateway.control_plane.account(did).await? else {
            let origin = &gateway.site.origin;
            return Err(ErrorKind::Forbidden.with(format!("{did} has not signed in here; sign in once at {origin}")));
        };
        check_not_deleting(&account)?;
        // A key can be much older than the handle that was verified at sign-in, so the handle is resolved again.
        gateway.policy.check(did, None).await
    }
}

impl<C: AccountDirectory + ?Sized> Gateway<C> {
    /// Returns whether the account can rent over SSH, for which it needs its OAuth tokens. An outage counts as yes.
    pub(crate) async fn has_ssh_keys(&self, did: &Did) -> bool {
        let Some(ssh) = &self.options.ssh else { return false };
        ssh.keys(did).await.map_or_else(|error| error.is_retryable(), |keys| !keys.is_empty())
    }
}

pub(crate) fn is_route(path: &str) -> bool {
    path.strip_prefix(KEYS_PATH).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Serves `GET /keys`, `POST /keys` and `DELETE /keys/RKEY` for a browser or command-line session.
pub(crate) async fn serve(gateway: &Arc<Gateway>, parts: Parts, body: Body) -> Result<Response> {
    gateway.check_host(&parts)?;
    gateway.site_of(&parts.headers).check_origin(&parts.headers)?;
    let disabled = || {
        ErrorKind::NotFound.with("this gateway has no SSH server").with_cli_hint("; its operator can pass --ssh-listen")
    };
    let ssh = gateway.options.ssh.as_ref().ok_or_else(disabled)?;
    let rkey = parts.uri.path()[KEYS_PATH.len()..].strip_prefix('/');
    let allowed = if rkey.is_some() { "DELETE" } else { "GET, POST" };
    if !allowed.split(", ").any(|method| method == parts.method) {
        let error = ErrorKind::MethodNotAllowed.with(format!("this path allows only {allowed}"));
        return Ok(([(header::ALLOW, allowed)], error).into_response());
    }

    let caller = Caller::authenticate(gateway, &parts, None, Access::Full).await?;
    let (did, limits) = (&caller.account.did, &gateway.options.limits);
    let _permit = caller.lease(&gateway.calls, did, limits.calls_per_account, "calls")?;
    let repository = Repository::oauth(gateway.oauth.clone(), did.clone());
    let output = match rkey {
        Some(rkey) => {
            if !ssh.remove_key(&repository, rkey).await.map_err(market_error)? {
                return Err(ErrorKind::NotFound.with("this account has no such SSH key"));
            }
            tracing::info!(%did, rkey, "deleted an SSH key");
            json!({})
        }
        None if parts.method == Method::POST => {
            #[derive(Deserialize)]
            #[serde(rename_all = "camelCase")]
            struct NewKey {
                public_key: String,
                name: Option<String>,
            }
            let NewKey { public_key, name } =
                Input::read(&parts, body, MAX_BODY_BYTES, limits.read_timeout).await?.parse()?;
            // The session may have ended while the body arrived.
            caller.revalidate().await?;
            let rkey = ssh.add_key(&repository, &public_key, &name.unwrap_or_default()).await.map_err(market_error)?;
            tracing::info!(%did, rkey, "added an SSH key");
            json!({"rkey": rkey})
        }
        None => json!({"keys": ssh.keys(did).await.map_err(market_error)?}),
    };
    Ok(Json(output).into_response())
}
