//! The one-time links with which a browser downloads the export of a cluster.
//!
//! A browser writes a download directly to a file, but cannot add a header to its request, and hides the response from
//! the page. `createExportLink` therefore authorizes and starts the export, and reports why it cannot. The link only
//! reads that archive. It names the account, so it reaches the replica that has the export in its memory.

use crate::methods::Call;
use crate::service::Gateway;
use crate::sessions::SessionKind;
use crate::transfers::Export;
use crate::{Error, ErrorKind, Result};
use axum::response::Response;
use http::Version;
use http::request::Parts;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::time::Duration;

pub(crate) const PATH: &str = "/export";
/// The console opens a link at once. Until then, its export can block the account's other copies.
const LIFETIME: Duration = Duration::from_secs(30);

/// The exports whose links are unused, by ticket. An account has at most one.
#[derive(Default)]
pub(crate) struct ExportLinks(Mutex<HashMap<String, Export>>);

impl ExportLinks {
    fn insert(&self, ticket: String, export: Export) {
        let mut exports = self.0.lock();
        exports.retain(|_, earlier| earlier.caller.account.did != export.caller.account.did);
        exports.insert(ticket, export);
    }

    fn remove(&self, ticket: &str) -> Option<Export> {
        self.0.lock().remove(ticket)
    }
}

/// `createExportLink`.
pub(crate) async fn create(Call { caller, input }: Call) -> Result<Value> {
    let name = input.cluster_name()?;
    let ticket = atproto::random_token();
    let gateway = caller.gateway.clone();
    // A script that another program has left at the public origin must not get the operator's archive.
    let is_operator_browser = caller.user().is_operator()
        && caller.session.as_ref().is_some_and(|session| session.kind == SessionKind::Browser);
    let site = if is_operator_browser { gateway.operator_site() } else { &gateway.site };
    // The ticket is in the query, which the gateway does not log.
    let mut url = site.url(PATH);
    url.query_pairs_mut().append_pair("account", caller.account.did.as_str()).append_pair("ticket", &ticket);
    let export = Export::start(caller, name).await?;
    gateway.export_links.insert(ticket.clone(), export);
    runtime::spawn(async move {
        gateway.shutdown.unless_triggered(tokio::time::sleep(LIFETIME)).await;
        gateway.export_links.remove(&ticket);
    });
    Ok(json!({"url": url}))
}

/// Spends a link, and responds with its archive.
pub(crate) async fn serve(gateway: &Gateway, parts: &Parts) -> Result<Response> {
    #[derive(Deserialize)]
    struct Query {
        ticket: String,
    }
    let Query { ticket } = serde_urlencoded::from_str(parts.uri.query().unwrap_or_default()).map_err(Error::invalid)?;
    let expired = || ErrorKind::NotFound.with("the link was used or has expired; export the cluster again");
    let export = gateway.export_links.remove(&ticket).ok_or_else(expired)?;
    // Without chunked encoding, a failed response ends like a complete one.
    if parts.version < Version::HTTP_11 {
        return Err(Error::invalid("a download needs HTTP/1.1, also between a proxy and the gateway"));
    }
    export.caller.revalidate().await?;
    Ok(export.into_response())
}
