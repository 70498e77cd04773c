//! Signs in to a PDS with a password.

use crate::network::pds_client;
use crate::repository::{token_field, xrpc_error};
use crate::{Result, unavailable};
use atproto::xrpc::{self, Call};
use atproto::{Did, Resolver, Secret};
use serde_json::{Value, json};
use tokio::sync::Mutex;

#[derive(Debug)]
pub(crate) struct PasswordSession {
    resolver: Resolver,
    password: Secret,
    access_token: Mutex<Option<Secret>>,
}

impl PasswordSession {
    pub(crate) fn new(resolver: Resolver, password: Secret) -> Self {
        Self { resolver, password, access_token: Mutex::default() }
    }

    pub(crate) async fn call(&self, did: &Did, call: &Call) -> Result<Value> {
        let (client, token) = self.client(did).await?;
        match client.call(call).await {
            Err(error) if matches!(error.name(), Some("ExpiredToken" | "InvalidToken" | "AuthenticationRequired")) => {
                // A concurrent call may already have replaced the token.
                self.access_token.lock().await.take_if(|current| *current == token);
                let (client, _) = self.client(did).await?;
                client.call(call).await.map_err(xrpc_error)
            }
            result => result.map_err(xrpc_error),
        }
    }

    /// Returns an authenticated client and its token, after signing in if necessary.
    pub(crate) async fn client(&self, did: &Did) -> Result<(xrpc::Client, Secret)> {
        let pds = pds_client(&self.resolver, did).await.map_err(unavailable)?;
        let mut cached = self.access_token.lock().await;
        let token = match &*cached {
            Some(token) => token.clone(),
            None => {
                let input = json!({"identifier": did, "password": self.password});
                let output = pds.call(&Call::procedure("com.atproto.server.createSession").json(&input)).await;
                let output = output
                    .map_err(xrpc_error)
                    .map_err(|error| error.kind.error(format!("cannot sign in as {did}: {error}")))?;
                cached.insert(token_field(&output, "accessJwt")?).clone()
            }
        };
        Ok((pds.with_bearer(token.clone()), token))
    }
}
