//! Serves the page at which the operator signs the bidder in with OAuth, and announces the end of the session.
//!
//! The page stays available, so that a session can be renewed without a restart.

use crate::http_server;
use atproto::{Did, Resolver, SigningKey, Url, oauth};
use axum::Router;
use jiff::Timestamp;
use market::{Repository, SignInPage, VaultSessions};
use parking_lot::Mutex;
use runtime::{BoxError, TaskSet};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use transport::drain::Drain;
use vault::Vault;

/// The annotation of the bidder's MarketIdentity with the time at which its OAuth session is expected to end.
pub const SIGN_IN_EXPIRY_ANNOTATION: &str = "socialweb.computer/sign-in-expires-at";

/// An OAuth client and the socket of its sign-in page.
pub struct SignIn {
    pub(crate) url: Url,
    listener: TcpListener,
    page: SignInPage,
}

impl SignIn {
    /// Creates a public client that stores its session in `vault`. `listener` must be bound to 127.0.0.1.
    pub fn new(listener: TcpListener, resolver: Resolver, vault: Arc<dyn Vault>) -> Result<Self, BoxError> {
        let store = Arc::new(VaultSessions(vault));
        let page = SignInPage::loopback(listener.local_addr()?, &market::scopes::bidder(), resolver, store)?;
        Ok(Self { url: page.url().clone(), listener, page })
    }

    /// Creates a confidential client, whose sessions last longer. The HTTPS `origin` must be the bidder's public URL.
    /// Sessions are bound to it and to the P-256 `key`.
    pub fn hosted(
        listener: TcpListener,
        origin: &Url,
        key: SigningKey,
        resolver: Resolver,
        vault: Arc<dyn Vault>,
    ) -> Result<Self, BoxError> {
        let store = Arc::new(VaultSessions(vault));
        let page = SignInPage::hosted(origin, key, &market::scopes::bidder(), resolver, store)?;
        Ok(Self { url: page.url().clone(), listener, page })
    }

    /// Returns the address of the page's listener.
    pub fn local_addr(&self) -> std::io::Result<std::net::SocketAddr> {
        self.listener.local_addr()
    }

    /// Returns a client that writes the account's public records. Writes fail until the operator has signed in.
    pub fn repository(&self, account: Did) -> Repository {
        self.page.repository(account)
    }

    /// Serves the page on its listener, and returns the routes to serve at the bidder's public URL.
    pub(crate) fn spawn(self, account: &Did, signed_in: Arc<Notify>, drain: &Drain, tasks: &mut TaskSet) -> Router {
        let router = self.page.router(account.clone(), move || signed_in.notify_one());
        http_server::spawn(tasks, drain, "sign-in page", self.listener, router.clone());
        if self.url.scheme() == "https" { router } else { Router::new() }
    }
}

/// Tracks the end of the bidder's OAuth session, if it has one.
pub(crate) struct SessionExpiry {
    page: Option<SignInPage>,
    ends_at: Mutex<Option<Timestamp>>,
}

impl SessionExpiry {
    pub(crate) fn new(sign_in: Option<&SignIn>) -> Self {
        Self { page: sign_in.map(|sign_in| sign_in.page.clone()), ends_at: Mutex::default() }
    }

    /// Reads the stored session, and returns a warning if it ends soon.
    pub(crate) async fn check(&self, did: &Did) -> Option<String> {
        let page = self.page.as_ref()?;
        let schedule = page.client().stored_session(did).await.ok()?.as_ref().map(oauth::Session::schedule);
        let ends_at = schedule.and_then(|schedule| Timestamp::from_second(schedule.ends_at()?).ok());
        *self.ends_at.lock() = ends_at;
        let end = ends_at.filter(|_| schedule.is_some_and(|schedule| schedule.ends_soon(atproto::jwt::now())))?;
        Some(format!("the sign-in ends at {end}; renew it with `bidder sign-in`, or open {}", page.url()))
    }

    pub(crate) fn annotations(&self) -> BTreeMap<String, String> {
        self.ends_at.lock().iter().map(|time| (SIGN_IN_EXPIRY_ANNOTATION.to_owned(), time.to_string())).collect()
    }
}
