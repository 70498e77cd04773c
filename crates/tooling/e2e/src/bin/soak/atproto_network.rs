//! The PLC directory, the PDS and the relay. They run in a process of their own, so that they can be killed.

use crate::deployment::{BIDDER_HANDLES, PROBE_HANDLE, read_roots};
use anyhow::Result;
use atproto::xrpc::{self, Call};
use atproto::{HttpClient, HttpOptions, Secret};
use atproto_server::{Listener, Listeners, LocalNetwork};
use e2e::gateway::{PASSWORD, block_on, string};
use e2e::market::Account;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;

pub(crate) const READY_MESSAGE: &str = "the atproto network is ready";
pub(crate) const PLC_PORT: u16 = 2582;
pub(crate) const PDS_PORT: u16 = 2583;
pub(crate) const RELAY_PORT: u16 = 2584;

/// Runs the servers, with an account for each tenant and each bidder. `directory` is that of the deployment.
pub(crate) fn serve(directory: &Path, tenant_handles: &[String]) -> Result<Infallible> {
    let store = store::Embedded::open(directory.join("atproto"), store::embedded::Options::default())?;
    let http = HttpOptions { extra_roots: read_roots(directory)?, ..HttpOptions::loopback() };
    block_on(async {
        let listeners = Listeners {
            plc: Listener::loopback(PLC_PORT).await?,
            pds: Listener::loopback(PDS_PORT).await?,
            relay: Listener::loopback(RELAY_PORT).await?,
        };
        let options = atproto_server::Options { http, ..atproto_server::Options::for_tests() };
        let network = LocalNetwork::start(Arc::new(store), listeners, options).await?;
        for handle in tenant_handles.iter().map(String::as_str).chain(BIDDER_HANDLES).chain([PROBE_HANDLE]) {
            network.ensure_account(handle, PASSWORD).await?;
        }
        println!("{READY_MESSAGE}");
        std::future::pending().await
    })
}

/// The flags that connect `serve` or `bidder run` to the network.
pub(crate) fn flags() -> Vec<String> {
    vec![
        "--atproto-allow-network=127.0.0.0/8".to_owned(),
        format!("--plc-url=http://127.0.0.1:{PLC_PORT}"),
        format!("--handle-resolver=http://127.0.0.1:{PDS_PORT}"),
        format!("--market-relay=http://127.0.0.1:{RELAY_PORT}"),
    ]
}

fn pds() -> Result<xrpc::Client> {
    Ok(xrpc::Client::new(HttpClient::new(HttpOptions::loopback()), format!("http://127.0.0.1:{PDS_PORT}").parse()?))
}

/// Signs in to the PDS with the account's password.
pub(crate) fn sign_in(handle: &str) -> Result<Account> {
    let input = json!({"identifier": handle, "password": PASSWORD});
    let session: Value = block_on(pds()?.call(&Call::procedure("com.atproto.server.createSession").json(&input)))?;
    let pds = pds()?.with_bearer(Secret::new(string(&session["accessJwt"])?));
    Ok(Account { did: string(&session["did"])?.parse()?, handle: handle.to_owned(), pds })
}

/// Returns the number of records in each collection of an account's repository.
pub(crate) fn count_records(handle: &str) -> Result<Vec<(String, u64)>> {
    let pds = pds()?;
    let repository: Value = block_on(pds.call(&Call::query("com.atproto.repo.describeRepo").param("repo", handle)))?;
    let mut counts = Vec::new();
    for collection in serde_json::from_value::<Vec<String>>(repository["collections"].clone())? {
        let mut count = 0;
        let mut cursor = None;
        loop {
            let mut list = Call::query("com.atproto.repo.listRecords").param("repo", handle).param("limit", "100");
            if let Some(cursor) = &cursor {
                list = list.param("cursor", cursor);
            }
            let page: Value = block_on(pds.call(&list.param("collection", &collection)))?;
            let length = page["records"].as_array().map_or(0, Vec::len);
            count += length as u64;
            cursor = page["cursor"].as_str().map(str::to_owned);
            if length == 0 || cursor.is_none() {
                break;
            }
        }
        counts.push((collection, count));
    }
    Ok(counts)
}
