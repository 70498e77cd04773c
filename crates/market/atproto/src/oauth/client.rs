//! Authenticated calls, token refresh and revocation. The client keeps one session per DID.

use super::discovery::discover;
use super::schedule::ClientKind;
use super::session::Binding;
use super::{BoxError, ClientConfig, Error, Session, SessionStore, dpop};
use crate::http::{Request, Response};
use crate::xrpc::Call;
use crate::{Did, Resolver, Secret, jwt};
use runtime::{BackoffOptions, KeyedMutex};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// How long new tokens wait for a failing store. The account must sign in again if they are lost.
const SAVE_TIMEOUT: Duration = Duration::from_secs(60);
const SAVE_BACKOFF: BackoffOptions = BackoffOptions::constant(Duration::from_millis(500));

/// An OAuth client for any number of accounts. Clones share their state.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    config: ClientConfig,
    resolver: Resolver,
    store: Arc<dyn SessionStore>,
    dpop: dpop::Sender,
    /// Serializes the changes to each account's session.
    locks: KeyedMutex<Did>,
}

fn store_error(error: BoxError) -> Error {
    Error::Store(runtime::error_chain(&*error))
}

impl Client {
    /// Creates a client that sends its requests with the resolver's HTTP client.
    pub fn new(config: ClientConfig, resolver: Resolver, store: Arc<dyn SessionStore>) -> Self {
        let dpop = dpop::Sender::new(resolver.http().clone());
        Self(Arc::new(Shared { config, resolver, store, dpop, locks: KeyedMutex::default() }))
    }

    /// Returns the configuration.
    pub fn config(&self) -> &ClientConfig {
        &self.0.config
    }

    pub(super) fn resolver(&self) -> &Resolver {
        &self.0.resolver
    }

    /// Returns the account's session as it is stored, without contacting its server.
    pub async fn stored_session(&self, did: &Did) -> Result<Option<Session>, Error> {
        self.0.store.load(did).await.map_err(store_error)
    }

    /// Returns the account's session, after refreshing it if the access token is about to expire.
    pub async fn session(&self, did: &Did) -> Result<Session, Error> {
        let session = self.load(did).await?;
        if session.refresh_at.is_some_and(|time| time <= jwt::now()) {
            self.refresh(&session).await
        } else {
            Ok(session)
        }
    }

    /// Calls a method on the account's PDS. If the PDS rejects the access token, refreshes it and retries once.
    pub async fn call<T: DeserializeOwned>(&self, did: &Did, call: &Call) -> Result<T, Error> {
        let session = self.session(did).await?;
        let mut response = self.send(&session, call).await?;
        if dpop::has_error(&response, "invalid_token") {
            response = self.send(&self.refresh(&session).await?, call).await?;
        }
        Ok(call.parse_output(&response)?)
    }

    /// Asks the account's PDS for a JWT with which to call `method` of the service `audience` as the account. Needs the
    /// scope `rpc:METHOD?aud=*` or a wider one.
    pub async fn service_token(&self, did: &Did, audience: &str, method: &str) -> Result<Secret, Error> {
        #[derive(serde::Deserialize)]
        struct Output {
            token: Secret,
        }
        let call = Call::query("com.atproto.server.getServiceAuth").param("aud", audience).param("lxm", method);
        Ok(self.call::<Output>(did, &call).await?.token)
    }

    /// Replaces the tokens of `stale`. Concurrent calls share one request to the server.
    ///
    /// If the server rejects the refresh token, the session is deleted. An outage leaves it in place.
    pub async fn refresh(&self, stale: &Session) -> Result<Session, Error> {
        let lock = self.0.locks.lock(stale.did.clone()).await;
        let current = self.load(&stale.did).await?;
        if current.access_token != stale.access_token {
            return Ok(current);
        }
        // The key of another confidential client is not available. The session is kept for a return to that URL.
        if current.binding.client_kind() == ClientKind::Confidential
            && !self.config().has_client_id(&current.binding.client_id)
        {
            return Err(Error::SignInRequired(current.did));
        }
        // The refresh token is single-use. A separate task saves its replacement even if the caller is cancelled.
        let client = self.clone();
        let task = runtime::spawn(async move {
            let _lock = lock;
            let _store_lock = client.0.store.lock(&current.did).await.map_err(store_error)?;
            // Another process may have held that lock.
            let latest = client.load(&current.did).await?;
            if latest.access_token != current.access_token {
                return Ok(latest);
            }
            let Some(session) = client.request_refresh(&current).await? else {
                client.0.store.delete(&current.did).await.map_err(store_error)?;
                return Err(Error::SignInRequired(current.did));
            };
            let save = || client.0.store.save(&session);
            let saved = runtime::retry(SAVE_BACKOFF, save, |_, attempts| attempts.elapsed < SAVE_TIMEOUT).await;
            saved.map_err(store_error)?;
            Ok(session)
        });
        task.await.map_err(|error| store_error(error.into()))?
    }

    /// Deletes the account's session and asks the server to revoke it. Succeeds even if the server is unreachable.
    pub async fn revoke(&self, did: &Did) -> Result<(), Error> {
        let _lock = self.0.locks.lock(did.clone()).await;
        if let Some(session) = self.0.store.load(did).await.map_err(store_error)? {
            self.0.store.delete(did).await.map_err(store_error)?;
            self.revoke_tokens(&session).await;
        }
        Ok(())
    }

    /// Returns `None` if the session can never be refreshed.
    async fn request_refresh(&self, old: &Session) -> Result<Option<Session>, Error> {
        let Some(token) = &old.refresh_token else { return Ok(None) };
        let Some(pds) = self.pds_if_issuer_unchanged(&old.did, &old.binding).await? else { return Ok(None) };
        let fields = [("grant_type", "refresh_token"), ("refresh_token", token.expose())];
        let response = match self.post_form(&old.binding, &old.binding.server.token_endpoint, &fields).await {
            Err(Error::Server { error, .. }) if error == "invalid_grant" => return Ok(None),
            result => result?,
        };
        let mut session = Session::from_response(&response, old.binding.clone(), pds, old.handle.clone())?;
        session.refresh_token.get_or_insert_with(|| token.clone());
        session.signed_in_at = old.signed_in_at;
        Ok((session.did == old.did).then_some(session))
    }

    /// Resolves the account again, and returns its PDS if that still names the authorization server of `binding`.
    pub(super) async fn pds_if_issuer_unchanged(&self, did: &Did, binding: &Binding) -> Result<Option<Url>, Error> {
        let document = self.resolver().refresh_did(did).await?;
        let (pds, server) = discover(self.resolver().http(), &document).await?;
        Ok((server.issuer == binding.server.issuer).then_some(pds))
    }

    pub(super) async fn replace_session(&self, session: &Session) -> Result<(), Error> {
        let _lock = self.0.locks.lock(session.did.clone()).await;
        // An unreadable session must not prevent the sign-in that replaces it.
        let previous = self.load(&session.did).await.ok();
        self.0.store.save(session).await.map_err(store_error)?;
        if let Some(previous) = previous {
            self.revoke_tokens(&previous).await;
        }
        Ok(())
    }

    /// A failure is only logged, because the tokens are useless once their DPoP key is discarded.
    pub(super) async fn revoke_tokens(&self, session: &Session) {
        let Some(endpoint) = &session.binding.server.revocation_endpoint else { return };
        let token = session.refresh_token.as_ref().unwrap_or(&session.access_token);
        if let Err(error) = self.post_form(&session.binding, endpoint, &[("token", token.expose())]).await {
            tracing::info!(did = %session.did, %error, "the authorization server did not confirm a revocation");
        }
    }

    /// Posts a form to the authorization server, with client authentication and a DPoP proof.
    pub(super) async fn post_form(
        &self,
        binding: &Binding,
        endpoint: &Url,
        fields: &[(&str, &str)],
    ) -> Result<Response, Error> {
        let build = || {
            // A session may date from before the client became confidential.
            let is_confidential = binding.client_kind() == ClientKind::Confidential;
            let assertion =
                is_confidential.then(|| self.config().assertion(&binding.client_id, &binding.server.issuer)).flatten();
            let mut fields = fields.to_vec();
            fields.push(("client_id", &binding.client_id));
            if let Some(assertion) = &assertion {
                fields.push(("client_assertion_type", "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"));
                fields.push(("client_assertion", assertion.expose()));
            }
            Request::form(endpoint.clone(), &fields)
        };
        let response = self.0.dpop.send(&binding.dpop_key, None, build).await?;
        if response.status.is_success() {
            return Ok(response);
        }
        // Some servers quote the value that they reject.
        let mut description = response.error_field("error_description");
        for (name, value) in fields {
            if matches!(*name, "code" | "code_verifier" | "refresh_token" | "token") && !value.is_empty() {
                description = description.replace(value, "<redacted>");
            }
        }
        let error = response.error_field("error");
        Err(Error::Server { error: if error.is_empty() { response.status.to_string() } else { error }, description })
    }

    async fn send(&self, session: &Session, call: &Call) -> Result<Response, Error> {
        Ok(self
            .0
            .dpop
            .send(&session.binding.dpop_key, Some(&session.access_token), || call.to_request(&session.pds))
            .await?)
    }

    async fn load(&self, did: &Did) -> Result<Session, Error> {
        self.stored_session(did).await?.ok_or_else(|| Error::SignInRequired(did.clone()))
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Client").field(self.config()).finish()
    }
}
