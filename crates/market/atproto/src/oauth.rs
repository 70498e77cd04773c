//! The AT Protocol's OAuth client, with pushed authorization requests (PAR), PKCE, key-bound tokens (DPoP) and token
//! refresh. Each account (DID) has its own data server (PDS), which names the authorization server to use.
//!
//! 1. [`Client::authorize`] returns a URL for the browser and a [`PendingAuthorization`]. The caller stores the latter
//!    under its `state` and binds it to the browser, for example with a cookie.
//! 2. At the redirect URI, the caller removes the pending authorization from its storage, so that it is used only
//!    once, and passes it to [`Client::callback`].
//! 3. [`Client::call`] then calls the account's PDS, until [`Client::revoke`] ends the session.
//!
//! The server ends a session that is not used. [`schedule`] decides when to refresh an idle one.

mod authorize;
mod client;
mod config;
mod discovery;
pub mod dpop;
pub mod schedule;
pub mod scope;
mod session;

pub use authorize::{CallbackParams, PendingAuthorization};
pub use client::Client;
pub use config::ClientConfig;
pub use runtime::BoxError;
pub use session::{MemorySessionStore, Session, SessionLock, SessionStore};

use crate::{Did, ResolveError, xrpc};

/// An OAuth operation failed. No variant contains a token or key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The client configuration is invalid.
    #[error("invalid OAuth client configuration: {0}")]
    Config(&'static str),
    /// The account did not resolve.
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    /// No complete response arrived.
    #[error(transparent)]
    Http(#[from] crate::http::Error),
    /// The PDS refused an authenticated call.
    #[error(transparent)]
    Xrpc(#[from] xrpc::Error),
    /// A server's metadata or response violates the protocol.
    #[error("the account's server cannot be used to sign in: {0}")]
    Protocol(&'static str),
    /// The authorization server returned an error.
    #[error("the authorization server returned {error}: {description}")]
    Server {
        /// The OAuth error code, or the HTTP status if there is none.
        error: String,
        /// The server's explanation.
        description: String,
    },
    /// The user declined.
    #[error("the sign-in was declined")]
    Denied,
    /// The callback does not match the pending authorization, or came too late.
    #[error("{0}; start the sign-in again")]
    InvalidCallback(&'static str),
    /// The account has no session, or its session has expired or was revoked.
    #[error("{}", describe_missing_session(.0))]
    SignInRequired(Did),
    /// The session store failed.
    #[error("cannot access the stored session: {0}")]
    Store(String),
}

fn describe_missing_session(did: &Did) -> String {
    if did.is_from_issuer() {
        return format!("this needs an atproto account, but {did} signs in through an issuer");
    }
    format!("{did} has no valid session; sign in again")
}
