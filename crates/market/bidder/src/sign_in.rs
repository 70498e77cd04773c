//! Serves the page on loopback at which the operator signs the bidder in with OAuth.
//!
//! The page stays available, so that an expired session can be renewed without a restart. It needs no authentication of
//! its own, because it accepts a session only for the configured account.

use crate::{Bidder, http_server};
use atproto::oauth::{self, CallbackParams, ClientConfig, PendingAuthorization};
use atproto::{Did, Resolver, Url};
use axum::Router;
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::Redirect;
use axum::routing::get;
use market::{Repository, VaultSessions};
use runtime::{BoxError, TaskSet};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use vault::Vault;

/// Several sign-ins can be pending, because a browser may load the page more than once.
const MAX_PENDING_SIGN_INS: usize = 8;

/// An OAuth client and the socket of its sign-in page.
pub struct SignIn {
    pub(crate) url: Url,
    listener: TcpListener,
    client: oauth::Client,
}

struct Page {
    bidder: Arc<Bidder>,
    client: oauth::Client,
    pending: Mutex<VecDeque<PendingAuthorization>>,
}

type PageResult<T> = Result<T, (StatusCode, String)>;

impl SignIn {
    /// Creates a client that stores its session in `vault`. `listener` must be bound to 127.0.0.1.
    pub fn new(listener: TcpListener, resolver: Resolver, vault: Arc<dyn Vault>) -> Result<Self, BoxError> {
        let url: Url = format!("http://{}/sign-in", listener.local_addr()?).parse()?;
        let config = ClientConfig::loopback(url.join("/callback")?, &format!("atproto {}", market::scopes::bidder()))?;
        Ok(Self { url, listener, client: oauth::Client::new(config, resolver, Arc::new(VaultSessions(vault))) })
    }

    /// Returns the address of the page's listener.
    pub fn local_addr(&self) -> std::io::Result<std::net::SocketAddr> {
        self.listener.local_addr()
    }

    /// Returns a client that writes the account's public records. Writes fail until the operator has signed in.
    pub fn repository(&self, account: Did) -> Repository {
        Repository::oauth(self.client.clone(), account)
    }

    pub(crate) fn spawn(self, bidder: Arc<Bidder>, tasks: &mut TaskSet) {
        let page = Arc::new(Page { bidder, client: self.client, pending: Mutex::default() });
        let router = Router::new().route("/sign-in", get(start)).route("/callback", get(finish)).with_state(page);
        http_server::spawn(tasks, "sign-in page", self.listener, router);
    }
}

fn failed(error: impl std::fmt::Display) -> (StatusCode, String) {
    (StatusCode::BAD_REQUEST, format!("The sign-in failed: {error}. Open /sign-in to try again.\n"))
}

async fn start(State(page): State<Arc<Page>>) -> PageResult<Redirect> {
    let account = page.bidder.repository.did().clone().into();
    let (url, authorization) = page.client.authorize(&account).await.map_err(failed)?;
    let mut pending = page.pending.lock().await;
    pending.push_front(authorization);
    pending.truncate(MAX_PENDING_SIGN_INS);
    Ok(Redirect::to(url.as_str()))
}

async fn finish(State(page): State<Arc<Page>>, RawQuery(query): RawQuery) -> PageResult<&'static str> {
    let params = CallbackParams::from_query(&query.unwrap_or_default()).map_err(failed)?;
    let authorization = {
        let mut pending = page.pending.lock().await;
        let index = pending.iter().position(|authorization| authorization.state == params.state);
        index.and_then(|index| pending.remove(index)).ok_or_else(|| failed("it is unknown or already finished"))?
    };
    page.client.callback(authorization, &params).await.map_err(failed)?;
    page.bidder.republish.notify_one();
    Ok("The bidder is signed in. You can close this page.\n")
}
