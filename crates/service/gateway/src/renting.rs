//! Connects the gateway (the public API server) to the component that rents nodes from other hosts (bidders).
//!
//! Renting uses the OAuth tokens of the cluster's owner. The gateway therefore requests extra scopes at sign-in. After
//! a sign-out, it keeps the tokens for as long as the owner's clusters need them. A `Did` is the owner's account ID.

use crate::control_plane::AccountDirectory;
use crate::routes::MAX_BODY_BYTES;
use crate::service::Gateway;
use crate::sessions::Sessions;
use crate::site::Site;
use crate::{Account, Error, ErrorKind, Options, Result, StartError, sign_in};
use api::Cluster;
use api::market::{MarketSettings, NodeSource};
use async_trait::async_trait;
use atproto::{Did, Resolver, oauth};
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use http::request::Parts;
use serde_json::{Map, Value, json};
use std::sync::Arc;
use vault::Vault;

/// The path prefix of the node agent's download.
pub const AGENT_PATH: &str = "/agent/";
/// The path prefix of the methods that bidders call.
const MARKET_METHODS_PATH: &str = "/xrpc/com.publicdomainrelay.temp.market.submit";
/// The path prefix of the method with which a rented VM fetches its secrets.
const GET_SECRETS_PATH: &str = "/xrpc/com.publicdomainrelay.temp.compute.secrets.getSecrets/";

/// The component that rents nodes.
#[async_trait]
pub trait Renting: Send + Sync + 'static {
    /// The client from [`oauth_client`]. The gateway shares it, because refresh tokens are single-use.
    fn oauth_client(&self) -> oauth::Client;

    /// The provider of clusters that do not set `spec.nodes.provider`.
    fn default_source(&self) -> NodeSource;

    /// Validates the value of `spec.market.policy`.
    fn check_policy(&self, policy: &str) -> Result<(), String>;

    /// Returns whether the account must sign in again before it can rent.
    async fn needs_sign_in(&self, account: &Did) -> bool;

    /// Returns whether the account has a rented VM, or one whose release is not complete.
    fn has_contracts(&self, account: &Did) -> bool;

    /// Like [`has_contracts`](Self::has_contracts), for the contracts that other replicas run. An account has those
    /// only after it has been deleted.
    async fn has_contracts_elsewhere(&self, account: &Did) -> market::Result<bool>;

    /// Returns whether the gateway syncs the account's Infra records, which needs its tokens at any time.
    fn syncs_records(&self, account: &Did) -> bool;

    /// Deletes the account's market signing key. A later rental creates a new one.
    async fn forget_account(&self, account: &Did) -> Result<(), String>;

    /// Lists the bidders that an auction of the account would find.
    async fn online_bidders(&self, account: &Did) -> market::Result<Vec<market::OnlineBidder>>;

    /// The service that rents plain VMs, if there is one.
    fn rentals(&self) -> Option<rental::Rentals>;

    /// Serves a bidder's call, a VM's call or a download of the agent. The gateway has not authenticated the request.
    async fn serve(&self, request: Request) -> Response;
}

impl std::fmt::Debug for dyn Renting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Renting")
    }
}

/// Creates the gateway's OAuth client, which requests the space-separated `extra_scopes` besides `atproto`.
pub async fn oauth_client(
    options: &Options,
    resolver: Resolver,
    vault: Arc<dyn Vault>,
    extra_scopes: &str,
) -> Result<oauth::Client, StartError> {
    let sessions = Sessions::new(vault);
    let config = sign_in::client_config(&Site::new(options.public_url.clone()), &sessions, extra_scopes).await?;
    Ok(oauth::Client::new(config, resolver, Arc::new(sessions)))
}

/// These routes use no cookies, so they need no Host or Origin check.
pub(crate) fn is_route(path: &str) -> bool {
    path.starts_with(AGENT_PATH) || path.starts_with(MARKET_METHODS_PATH) || path.starts_with(GET_SECRETS_PATH)
}

/// Whether a route reads or writes the caller's own atproto repository.
pub(crate) fn needs_atproto_account(path: &str) -> bool {
    let method = path.strip_prefix("/xrpc/computer.socialweb.gateway.");
    matches!(method, Some("getTrust" | "updateTrust" | "listBidders"))
        || path.starts_with("/xrpc/computer.socialweb.vm.")
        || crate::ssh::is_route(path)
}

/// Refuses an account that has no repository for the market's records.
pub(crate) fn check_atproto_account(did: &Did) -> Result<()> {
    if did.is_operator() {
        return Err(ErrorKind::Forbidden.with(
            "the compute market, its VMs and SSH keys need an atproto account, which the operator account is not; it can \
             use local and cloud nodes. To rent, sign in with a handle",
        ));
    }
    if did.is_from_issuer() {
        return Err(ErrorKind::Forbidden.with(
            "the compute market, its VMs and SSH keys need an atproto account, but this account signs in through an \
             issuer; it can use local and cloud nodes",
        ));
    }
    Ok(())
}

/// Reads the body within the gateway's limits, and forwards the request.
#[expect(clippy::disallowed_methods, reason = "the caller has no account, and the body has a limit")]
pub(crate) async fn serve(gateway: &Gateway, renting: &dyn Renting, parts: Parts, body: Body) -> Result<Response> {
    let read = tokio::time::timeout(gateway.options.limits.read_timeout, axum::body::to_bytes(body, MAX_BODY_BYTES));
    let Ok(Ok(bytes)) = read.await else {
        return Err(Error::invalid(format!(
            "the request body is incomplete or larger than {} KiB",
            MAX_BODY_BYTES >> 10
        )));
    };
    Ok(renting.serve(Request::from_parts(parts, bytes.into())).await)
}

impl<C: AccountDirectory + ?Sized> Gateway<C> {
    /// Revokes the OAuth tokens of an account that has no session, unless it needs them to rent or release VMs.
    pub(crate) async fn revoke_tokens_unless_needed(&self, did: &Did) -> Result<()> {
        if !did.is_atproto_account() {
            return Ok(());
        }
        match &self.options.renting {
            Some(renting) if self.needs_tokens(&**renting, did).await? => return Ok(()),
            Some(renting) => renting.forget_account(did).await.map_err(Error::internal)?,
            // This gateway cannot tell whether the tokens are needed. Renting may be enabled again, or this may be a
            // restored copy of a server that still uses them.
            None if self.sessions.has_tokens_for_renting(did).await? => {
                if self.active_account(did).await?.is_none() {
                    self.sessions.delete_tokens(did).await?;
                }
                return Ok(());
            }
            None => {}
        }
        let (oauth, did) = (self.oauth.clone(), did.clone());
        // The caller does not wait for the account's server.
        runtime::spawn(async move {
            if let Err(error) = oauth.revoke(&did).await {
                tracing::warn!(%did, %error, "cannot delete an OAuth session");
            }
        });
        Ok(())
    }

    /// Returns the account, unless it is denied or being deleted.
    async fn active_account(&self, did: &Did) -> Result<Option<Account>> {
        let account = self.control_plane.account(did).await?.filter(|account| !account.deleting);
        Ok(if self.control_plane.denial(did).await?.is_some() { None } else { account })
    }

    /// Returns whether the account has VMs to release, or a running cluster or an SSH key that may rent one at any time.
    async fn needs_tokens(&self, renting: &dyn Renting, did: &Did) -> Result<bool> {
        if renting.has_contracts(did) {
            return Ok(true);
        }
        let Some(account) = self.active_account(did).await? else {
            return renting.has_contracts_elsewhere(did).await.map_err(Error::internal);
        };
        if renting.syncs_records(did) || self.has_ssh_keys(did).await {
            return Ok(true);
        }
        let clusters = self.control_plane.all_clusters(&account).await?;
        let source = |cluster: &Cluster| cluster.spec.nodes.provider.unwrap_or(renting.default_source());
        Ok(clusters.iter().any(|cluster| cluster.is_running() && source(cluster) != NodeSource::Local))
    }
}

impl Gateway {
    /// Releases the account's plain VMs, which a sign-out everywhere keeps, and returns their names.
    pub(crate) async fn release_vms(&self, did: &Did) -> Result<Vec<String>> {
        let Some(rentals) = self.options.renting.as_ref().and_then(|renting| renting.rentals()) else {
            return Ok(Vec::new());
        };
        let mut names = Vec::new();
        for rental in rentals.list(did).into_iter().filter(rental::Rental::is_active) {
            rentals.release(&rental.id).await.map_err(Error::internal)?;
            names.push(rental.name);
        }
        Ok(names)
    }

    /// Returns the `market` field of `getSession`.
    pub(crate) async fn describe_renting(&self, did: &Did) -> Option<Value> {
        if !did.is_atproto_account() {
            return None;
        }
        let renting = self.options.renting.as_ref()?;
        let is_required = renting.needs_sign_in(did).await;
        let mut market = json!({"defaultProvider": renting.default_source(), "signInRequired": is_required});
        if !is_required && let Some((time, is_soon)) = self.sign_in_expiry(did).await {
            market["signInExpiresAt"] = json!(crate::methods::datetime(time));
            market["signInExpiresSoon"] = is_soon.into();
        }
        Some(market)
    }

    /// Validates the settings for renting in a merge patch of a Cluster's `spec`, and returns the remaining settings.
    /// `is_operator` is set for a sign-in of the operator account.
    pub(crate) fn check_renting_settings(
        &self,
        owner: &Did,
        is_operator: bool,
        mut spec: Map<String, Value>,
    ) -> Result<Map<String, Value>> {
        let renting = self.options.renting.as_ref();
        let cloud = spec.get_mut("nodes").and_then(Value::as_object_mut).and_then(|nodes| nodes.remove("cloud"));
        let cloud: Option<bool> = serde_json::from_value(cloud.unwrap_or_default())
            .map_err(|_| Error::invalid("spec.nodes.cloud must be true or false"))?;
        let may_use_cloud =
            is_operator || self.options.offers_cloud_to_all || self.options.cloud_accounts.contains(owner);
        if cloud == Some(true) && !may_use_cloud {
            return Err(Error::invalid(
                "this gateway offers this account no cloud nodes; choose another node provider, or ask its operator",
            ));
        }
        let provider = spec.get_mut("nodes").and_then(Value::as_object_mut).and_then(|nodes| nodes.remove("provider"));
        let provider: Option<NodeSource> = serde_json::from_value(provider.unwrap_or_default())
            .map_err(|_| Error::invalid("spec.nodes.provider must be local, market or local-first"))?;
        if provider.is_some_and(|provider| provider != NodeSource::Local) {
            check_atproto_account(owner)?;
            if renting.is_none() {
                return Err(Error::invalid("this gateway does not rent nodes, so spec.nodes.provider must be local"));
            }
        }
        let mut fields = match spec.remove("market") {
            None | Some(Value::Null) => return Ok(spec),
            Some(Value::Object(fields)) => fields,
            Some(_) => return Err(Error::invalid("spec.market must be an object")),
        };
        if let Some(field) =
            fields.keys().find(|field| !matches!(field.as_str(), "policy" | "bidders" | "deniedBidders"))
        {
            return Err(Error::invalid(format!("spec.market.{field} is not a setting")));
        }
        fields.retain(|_, value| !value.is_null());
        let settings: MarketSettings =
            serde_json::from_value(fields.into()).map_err(|error| Error::invalid(format!("spec.market: {error}")))?;
        for bidder in settings.bidders.iter().chain(&settings.denied_bidders) {
            bidder
                .parse::<Did>()
                .map_err(|error| Error::invalid(format!("spec.market lists an invalid bidder: {error}")))?;
        }
        if let (Some(renting), Some(policy)) = (renting, &settings.policy) {
            renting.check_policy(policy).map_err(|error| Error::invalid(format!("spec.market.policy: {error}")))?;
        }
        Ok(spec)
    }
}
