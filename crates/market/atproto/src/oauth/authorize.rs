//! The authorization code flow.
//!
//! The client resolves the account to its PDS, which names the authorization server, and pushes the request there (PAR,
//! RFC 9126). A `Binding` holds that server, the client ID and the DPoP key, which stay fixed for the session.

use super::discovery::discover;
use super::session::Binding;
use super::{Client, Error, Session};
use crate::http::printable;
use crate::{AtIdentifier, Curve, Did, Handle, Secret, SigningKey, jwt, random_token, sha256_base64url};
use serde::{Deserialize, Serialize};
use url::Url;

/// The time that a user has to complete a sign-in.
const PENDING_LIFETIME_SECS: i64 = 600;

/// A sign-in that waits for its callback. The serialized form contains secrets; `Debug` hides them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PendingAuthorization {
    /// The random value that the callback repeats.
    pub state: String,
    /// The account that is signing in. The callback accepts no other.
    pub did: Did,
    /// The account's verified handle.
    pub handle: Option<Handle>,
    /// The deadline for the callback, in seconds since the Unix epoch.
    pub expires_at: i64,
    binding: Binding,
    redirect_uri: Url,
    code_verifier: Secret,
}

/// The query parameters of a request to the redirect URI.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct CallbackParams {
    /// Identifies the [`PendingAuthorization`].
    pub state: String,
    /// The authorization server (RFC 9207).
    pub iss: Option<String>,
    /// The authorization code, on success.
    pub code: Option<Secret>,
    /// The error code, on failure.
    pub error: Option<String>,
    /// The server's explanation of the error.
    pub error_description: Option<String>,
}

impl CallbackParams {
    /// Parses a query string without the leading `?`.
    pub fn from_query(query: &str) -> Result<Self, Error> {
        serde_urlencoded::from_str(query).map_err(|_| Error::InvalidCallback("the callback is malformed"))
    }

    fn checked_code(&self, pending: &PendingAuthorization) -> Result<&Secret, Error> {
        if self.state != pending.state {
            return Err(Error::InvalidCallback("the callback belongs to another sign-in"));
        }
        if self.iss.as_ref() != Some(&pending.binding.server.issuer) {
            return Err(Error::InvalidCallback("the callback comes from another authorization server"));
        }
        if jwt::now() > pending.expires_at {
            return Err(Error::InvalidCallback("the sign-in has expired"));
        }
        match self.error.as_deref() {
            Some("access_denied") => Err(Error::Denied),
            Some(error) => Err(Error::Server {
                error: printable(error),
                description: printable(self.error_description.as_deref().unwrap_or_default()),
            }),
            None => self.code.as_ref().ok_or(Error::InvalidCallback("the callback has no code")),
        }
    }
}

impl Client {
    /// Starts a sign-in. Returns the URL to open in the browser, and the value to keep for [`Self::callback`].
    pub async fn authorize(&self, account: &AtIdentifier) -> Result<(Url, PendingAuthorization), Error> {
        #[derive(Deserialize)]
        struct PushedRequest {
            request_uri: String,
        }
        let config = self.config();
        let identity = self.resolver().refresh(account).await?;
        let (_, server) = discover(self.resolver().http(), &identity.document).await?;
        let pending = PendingAuthorization {
            state: random_token(),
            did: identity.did,
            handle: identity.handle,
            expires_at: jwt::now() + PENDING_LIFETIME_SECS,
            binding: Binding {
                server,
                client_id: config.client_id.clone(),
                dpop_key: SigningKey::generate(Curve::P256),
            },
            redirect_uri: config.redirect_uri.clone(),
            code_verifier: Secret::new(random_token()),
        };
        let fields = [
            ("response_type", "code"),
            ("redirect_uri", pending.redirect_uri.as_str()),
            ("scope", &config.scope),
            ("state", &pending.state),
            ("code_challenge", &sha256_base64url(pending.code_verifier.expose())),
            ("code_challenge_method", "S256"),
            ("login_hint", &account.to_string()),
        ];
        let server = &pending.binding.server;
        let response = self.post_form(&pending.binding, &server.pushed_authorization_request_endpoint, &fields).await?;
        let pushed: PushedRequest = response.json().ok_or(Error::Protocol("the PAR response is malformed"))?;
        let mut url = server.authorization_endpoint.clone();
        url.query_pairs_mut()
            .append_pair("client_id", &config.client_id)
            .append_pair("request_uri", &pushed.request_uri);
        Ok((url, pending))
    }

    /// Completes a sign-in and stores the session. The account's previous session is revoked.
    pub async fn callback(&self, pending: PendingAuthorization, params: &CallbackParams) -> Result<Session, Error> {
        let code = params.checked_code(&pending)?;
        let binding = pending.binding;
        let pds = self
            .pds_if_issuer_unchanged(&pending.did, &binding)
            .await?
            .ok_or(Error::InvalidCallback("the account has moved to another server"))?;
        let fields = [
            ("grant_type", "authorization_code"),
            ("code", code.expose()),
            ("redirect_uri", pending.redirect_uri.as_str()),
            ("code_verifier", pending.code_verifier.expose()),
        ];
        let response = self.post_form(&binding, &binding.server.token_endpoint, &fields).await?;
        let session = Session::from_response(&response, binding, pds, pending.handle)?;
        // The issuer's authority was verified only for the requested account.
        if session.did != pending.did {
            self.revoke_tokens(&session).await;
            return Err(Error::InvalidCallback("the server signed in a different account"));
        }
        self.replace_session(&session).await?;
        Ok(session)
    }
}
