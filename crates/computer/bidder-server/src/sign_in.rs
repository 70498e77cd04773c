//! Opens the page at which the operator signs the bidder in with OAuth.

use anyhow::{Context, Result};
use atproto::{Curve, Resolver, Url};
use bidder::SignIn;
use server_base::relay_exposure;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::net::TcpListener;
use vault::Vault;

const CLIENT_KEY_PATH: &str = "bidder/oauth-client-key";

/// Returns the page of a confidential client if OAuth accepts `public_url`, and otherwise one on loopback.
pub(super) async fn open(
    public_url: Option<&Url>,
    port: Option<u16>,
    resolver: &Resolver,
    vault: &Arc<dyn Vault>,
) -> Result<SignIn> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port.unwrap_or(0))).await;
    let listener = listener.context("cannot serve the sign-in page; change --sign-in-port")?;
    let sign_in = match public_url.filter(|url| url.scheme() == "https" && url.domain().is_some()) {
        Some(origin) => {
            let key = relay_exposure::load_or_create_key(&**vault, CLIENT_KEY_PATH, Curve::P256).await;
            let key = key.context("cannot load the key of the OAuth client")?;
            SignIn::hosted(listener, origin, key, resolver.clone(), vault.clone())
        }
        None => SignIn::new(listener, resolver.clone(), vault.clone()),
    };
    sign_in.map_err(anyhow::Error::from_boxed)
}
