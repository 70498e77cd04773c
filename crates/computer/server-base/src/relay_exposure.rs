//! Implements an Exposure whose transport is `IngressRelay`: it gives a local HTTP listener a public URL.

use anyhow::{Context, Result, bail};
use atproto::{Curve, SigningKey};
use ingress_relay::{Client, ClientOptions, RelayUrl, Status};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use vault::{Expected, Vault};

/// Registers with `relay` and forwards to `listener` until the client is dropped.
///
/// The key of the Exposure `name` is in the vault, so the URL survives restarts.
pub async fn start(vault: &dyn Vault, name: &str, relay: RelayUrl, mut listener: SocketAddr) -> Result<Client> {
    let key = load_or_create_key(vault, &format!("exposures/{name}/key"), Curve::K256).await;
    let key = key.with_context(|| format!("cannot load the key of the Exposure {name}"))?;
    if listener.ip().is_unspecified() {
        listener.set_ip(if listener.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    Ok(Client::start(ClientOptions::new(relay, key, listener)))
}

/// Waits for the result of the client's first attempt to register. The client keeps trying after a failure.
pub async fn first_registration(client: &Client) -> Result<()> {
    let status = client.status().wait_for(|status| *status != Status::Connecting).await?.clone();
    if let Status::Disconnected(reason) = status {
        bail!("cannot register with the ingress relay: {reason}");
    }
    Ok(())
}

/// Returns the key at `path` of the vault, which is generated on first use.
pub async fn load_or_create_key(vault: &dyn Vault, path: &str, curve: Curve) -> Result<SigningKey> {
    if let Some(stored) = vault.get(path).await? {
        return Ok(serde_json::from_slice(stored.value.expose())?);
    }
    let key = SigningKey::generate(curve);
    vault.put(path, &serde_json::to_vec(&key)?, Expected::Absent).await?;
    Ok(key)
}
