//! Serves the page at which a person signs a bidder or a requester in with OAuth.
//!
//! The page accepts a session only for the configured account. On loopback, it needs no authentication of its own. At a
//! public URL, its link contains a secret, so that visitors cannot displace pending sign-ins.

use crate::Repository;
use atproto::oauth::{self, CallbackParams, ClientConfig, PendingAuthorization, SessionStore};
use atproto::{Did, Resolver, Secret, SigningKey, Url};
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Redirect;
use axum::routing::get;
use axum::{Json, Router};
use parking_lot::Mutex;
use runtime::BoxError;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;

const START_PATH: &str = "/sign-in";
const METADATA_PATH: &str = "/oauth/client-metadata.json";
/// Several sign-ins can be pending, because a browser may load the page more than once.
const MAX_PENDING_SIGN_INS: usize = 8;
/// The length of a link's secret in base64url, which is 96 bits.
const LINK_SECRET_CHARS: usize = 16;

/// An OAuth client, and the routes that start and finish its sign-ins.
#[derive(Clone, Debug)]
pub struct SignInPage {
    client: oauth::Client,
    url: Url,
}

struct Routes {
    page: SignInPage,
    account: Did,
    on_sign_in: Box<dyn Fn() + Send + Sync>,
    pending: Mutex<VecDeque<PendingAuthorization>>,
}

type PageResult<T> = Result<T, (StatusCode, String)>;

impl SignInPage {
    /// The path to which the account's server redirects the browser.
    pub const CALLBACK_PATH: &str = "/callback";

    /// Creates a public client whose page is at `address` on 127.0.0.1. It requests `scopes` besides `atproto`.
    pub fn loopback(
        address: SocketAddr,
        scopes: &str,
        resolver: Resolver,
        store: Arc<dyn SessionStore>,
    ) -> Result<Self, BoxError> {
        let url: Url = format!("http://{address}{START_PATH}").parse()?;
        let config = ClientConfig::loopback(url.join(Self::CALLBACK_PATH)?, &format!("atproto {scopes}"))?;
        Ok(Self { client: oauth::Client::new(config, resolver, store), url })
    }

    /// Creates a confidential client whose page is at the HTTPS `origin`. The account's server fetches the client's
    /// metadata from there, also at each refresh.
    pub fn hosted(
        origin: &Url,
        key: SigningKey,
        scopes: &str,
        resolver: Resolver,
        store: Arc<dyn SessionStore>,
    ) -> Result<Self, BoxError> {
        let mut url = origin.join(START_PATH)?;
        // Deriving the secret from the key keeps the link valid across restarts.
        let secret = atproto::sha256_base64url(format!("sign-in link {}", serde_json::to_string(&key)?));
        url.set_query(Some(&secret[..LINK_SECRET_CHARS]));
        let (client_id, callback) = (origin.join(METADATA_PATH)?, origin.join(Self::CALLBACK_PATH)?);
        let config =
            ClientConfig::hosted(client_id, callback, &format!("atproto {scopes}"), "socialweb.computer", key)?;
        Ok(Self { client: oauth::Client::new(config, resolver, store), url })
    }

    /// Returns the link that starts a sign-in.
    pub fn url(&self) -> &Url {
        &self.url
    }

    /// Returns the OAuth client.
    pub fn client(&self) -> &oauth::Client {
        &self.client
    }

    /// Returns a client that writes the account's records. Writes fail until the account has signed in.
    pub fn repository(&self, account: Did) -> Repository {
        Repository::oauth(self.client.clone(), account)
    }

    /// Returns the routes for signing `account` in. They call `on_sign_in` after they have stored a session.
    pub fn router(&self, account: Did, on_sign_in: impl Fn() + Send + Sync + 'static) -> Router {
        let routes =
            Routes { page: self.clone(), account, on_sign_in: Box::new(on_sign_in), pending: Mutex::default() };
        Router::new()
            .route(START_PATH, get(start))
            .route(Self::CALLBACK_PATH, get(finish))
            .route(METADATA_PATH, get(Json(self.client.config().metadata())))
            .with_state(Arc::new(routes))
    }
}

fn failed(error: impl std::fmt::Display) -> (StatusCode, String) {
    (StatusCode::BAD_REQUEST, format!("The sign-in failed: {error}. Open the sign-in link to try again.\n"))
}

async fn start(State(routes): State<Arc<Routes>>, RawQuery(query): RawQuery) -> PageResult<Redirect> {
    // Messaging apps may append parameters of their own.
    let presented = query.as_deref().and_then(|query| query.split(['&', '=']).next()).unwrap_or_default();
    if routes.page.url.query().is_some_and(|secret| Secret::new(secret) != Secret::new(presented)) {
        return Err((StatusCode::FORBIDDEN, "This link is incomplete. Open the one that the command prints.\n".into()));
    }
    let (url, authorization) = routes.page.client.authorize(&routes.account.clone().into()).await.map_err(failed)?;
    let mut pending = routes.pending.lock();
    pending.push_front(authorization);
    pending.truncate(MAX_PENDING_SIGN_INS);
    Ok(Redirect::to(url.as_str()))
}

async fn finish(State(routes): State<Arc<Routes>>, RawQuery(query): RawQuery) -> PageResult<&'static str> {
    let params = CallbackParams::from_query(&query.unwrap_or_default()).map_err(failed)?;
    let authorization = {
        let mut pending = routes.pending.lock();
        let index = pending.iter().position(|authorization| authorization.state == params.state);
        index.and_then(|index| pending.remove(index)).ok_or_else(|| failed("it is unknown or already finished"))?
    };
    routes.page.client.callback(authorization, &params).await.map_err(failed)?;
    (routes.on_sign_in)();
    Ok("You are signed in. You can close this page.\n")
}
