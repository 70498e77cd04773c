//! Uncached lookups of DID documents and handles.
//!
//! A handle resolves through DNS or HTTPS. The document of a `did:plc` comes from the PLC directory, and that of a
//! `did:web` from the named host.

use super::{DidDocument, HandleResolution, ResolveError, ResolverOptions};
use crate::http::{ErrorKind, Request, append_path};
use crate::xrpc::{self, Call};
use crate::{Did, Handle, HttpClient};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{NameServerConfig, ResolverConfig};
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::ResponseCode;
use hickory_resolver::proto::rr::RecordType;
use http::StatusCode;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use url::Url;

const MAX_DOCUMENT_BYTES: usize = 32 << 10;

fn unavailable(name: &impl ToString, reason: impl ToString) -> ResolveError {
    ResolveError::Unavailable { name: name.to_string(), reason: reason.to_string() }
}

pub(super) fn invalid(name: &impl ToString, reason: impl ToString) -> ResolveError {
    ResolveError::Invalid { name: name.to_string(), reason: reason.to_string() }
}

fn document_url(did: &Did, plc_url: &Url) -> Option<Url> {
    if let Some(id) = did.as_str().strip_prefix("did:plc:") {
        let is_valid = id.len() == 24 && id.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'2'..=b'7'));
        return is_valid.then(|| append_path(plc_url, &format!("/{did}")));
    }
    // The AT Protocol allows no path in a did:web, and a port only for localhost.
    let host = did.as_str().strip_prefix("did:web:")?;
    let origin = match host.strip_prefix("localhost%3A") {
        Some(port) => format!("http://localhost:{}", port.parse::<u16>().ok()?),
        None => format!("https://{}", host.parse::<Handle>().ok()?),
    };
    format!("{origin}/.well-known/did.json").parse().ok()
}

pub(super) async fn document(http: &HttpClient, plc_url: &Url, did: &Did) -> Result<DidDocument, ResolveError> {
    if did.is_from_issuer() {
        return Err(invalid(did, "it signs in through an issuer, and is not an atproto account"));
    }
    let url = document_url(did, plc_url)
        .ok_or_else(|| invalid(did, "it is neither a did:plc nor the did:web of a host name"))?;
    let response = http.send(Request::get(url).max_response_bytes(MAX_DOCUMENT_BYTES)).await.map_err(|error| {
        match error.kind {
            ErrorKind::Forbidden | ErrorKind::TooLarge(_) => invalid(did, error),
            _ => unavailable(did, error),
        }
    })?;
    let is_plc = did.as_str().starts_with("did:plc:");
    match response.status {
        StatusCode::OK => match response.json::<DidDocument>() {
            Some(document) if document.id == *did => Ok(document),
            Some(_) => Err(invalid(did, "the document describes another DID")),
            None => Err(invalid(did, "the response is not a DID document")),
        },
        StatusCode::GONE if is_plc => Err(ResolveError::Tombstoned(did.clone())),
        // The reference directory reports a tombstone as 404 with this message.
        StatusCode::NOT_FOUND if is_plc && response.error_field("message").starts_with("DID not available") => {
            Err(ResolveError::Tombstoned(did.clone()))
        }
        StatusCode::NOT_FOUND | StatusCode::GONE => Err(ResolveError::NotFound(did.to_string())),
        status => Err(unavailable(did, format!("the server returned {status}"))),
    }
}

pub(super) async fn handle(http: &HttpClient, options: &ResolverOptions, handle: &Handle) -> Result<Did, ResolveError> {
    if let HandleResolution::Service(service) = &options.handles {
        return handle_by_service(http, service, handle).await;
    }
    let dns_error = match handle_by_dns(options.dns_server, handle).await {
        Ok(did) => return Ok(did),
        Err(error) => error,
    };
    match handle_by_https(http, handle).await {
        Err(ResolveError::NotFound(_)) => Err(dns_error),
        // A mistyped handle has no address, which the HTTP client cannot tell from a DNS outage.
        Err(_) if has_no_address(options.dns_server, handle).await => Err(dns_error),
        result => result,
    }
}

async fn handle_by_service(http: &HttpClient, service: &Url, handle: &Handle) -> Result<Did, ResolveError> {
    #[derive(serde::Deserialize)]
    struct Output {
        did: Did,
    }
    let call = Call::query("com.atproto.identity.resolveHandle").param("handle", handle);
    match xrpc::Client::new(http.clone(), service.clone()).call(&call).await {
        Ok(Output { did }) => Ok(did),
        Err(xrpc::Error::Status { status: StatusCode::BAD_REQUEST, .. }) => {
            Err(ResolveError::NotFound(handle.to_string()))
        }
        Err(error) => Err(unavailable(handle, error)),
    }
}

/// Creates a DNS resolver for one lookup, so that a forced refresh does not hit a second cache.
fn dns_resolver(server: Option<SocketAddr>) -> Result<TokioResolver, NetError> {
    let Some(server) = server else { return TokioResolver::builder_tokio()?.build() };
    let mut name_server = NameServerConfig::udp_and_tcp(server.ip());
    for connection in &mut name_server.connections {
        connection.port = server.port();
    }
    let config = ResolverConfig::from_name_servers(vec![name_server]);
    TokioResolver::builder_with_config(config, TokioRuntimeProvider::default()).build()
}

fn is_negative_answer(error: &NetError) -> bool {
    let NetError::Dns(DnsError::NoRecordsFound(answer)) = error else { return false };
    matches!(answer.response_code, ResponseCode::NXDomain | ResponseCode::NoError)
}

async fn has_no_address(server: Option<SocketAddr>, handle: &Handle) -> bool {
    let Ok(resolver) = dns_resolver(server) else { return false };
    resolver.lookup_ip(format!("{handle}.")).await.is_err_and(|error| is_negative_answer(&error))
}

async fn handle_by_dns(server: Option<SocketAddr>, handle: &Handle) -> Result<Did, ResolveError> {
    let not_found = || ResolveError::NotFound(handle.to_string());
    let resolver = dns_resolver(server).map_err(|error| unavailable(handle, error))?;
    let records = resolver
        .txt_lookup(format!("_atproto.{handle}."))
        .await
        .map_err(|error| if is_negative_answer(&error) { not_found() } else { unavailable(handle, error) })?;
    let texts = records.answers().iter().filter(|record| record.record_type() == RecordType::TXT);
    let mut dids: BTreeSet<Did> =
        texts.filter_map(|record| record.data.to_string().strip_prefix("did=")?.parse().ok()).collect();
    if dids.len() > 1 {
        return Err(invalid(handle, "its _atproto TXT records name more than one DID"));
    }
    dids.pop_first().ok_or_else(not_found)
}

async fn handle_by_https(http: &HttpClient, handle: &Handle) -> Result<Did, ResolveError> {
    let url =
        Url::parse(&format!("https://{handle}/.well-known/atproto-did")).map_err(|error| invalid(handle, error))?;
    let response = match http.send(Request::get(url).follow_redirects().max_response_bytes(MAX_DOCUMENT_BYTES)).await {
        Ok(response) => response,
        // Many sites answer unknown paths with a large page.
        Err(error) if matches!(error.kind, ErrorKind::TooLarge(_)) => {
            return Err(ResolveError::NotFound(handle.to_string()));
        }
        Err(error) => return Err(unavailable(handle, error)),
    };
    if response.status.is_server_error() || response.status == StatusCode::TOO_MANY_REQUESTS {
        return Err(unavailable(handle, format!("the server returned {}", response.status)));
    }
    match String::from_utf8_lossy(&response.body).trim().parse() {
        Ok(did) if response.status.is_success() => Ok(did),
        _ => Err(ResolveError::NotFound(handle.to_string())),
    }
}
