//! The steps that every HTTP proxy takes. Each proxy adds its own routing, limits and further header rules.

use crate::tcp::{copy_until_idle, copy_with_resets};
use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use runtime::BoxError;
use std::borrow::Cow;
use std::time::Duration;

const HOP_BY_HOP: [&str; 7] =
    ["connection", "keep-alive", "proxy-authorization", "proxy-connection", "te", "transfer-encoding", "upgrade"];

/// Returns the elements of a comma-separated header.
pub fn header_values<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'a str> + use<'a> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|token| !token.is_empty())
}

/// Whether a comma-separated header has an element, ignoring case.
pub fn has_token(headers: &HeaderMap, name: &HeaderName, token: &str) -> bool {
    header_values(headers, name).any(|listed| listed.eq_ignore_ascii_case(token))
}

/// Removes the headers whose lowercase name matches.
pub fn remove_if(headers: &mut HeaderMap, matches: impl Fn(&str) -> bool) {
    let names: Vec<_> = headers.keys().filter(|name| matches(name.as_str())).cloned().collect();
    for name in names {
        headers.remove(name);
    }
}

/// Removes the headers that describe a single connection (RFC 9110, section 7.6.1), including those of an upgrade.
pub fn remove_hop_by_hop(headers: &mut HeaderMap) {
    // The transfer coding overrides the length (RFC 9112, section 6.3).
    if headers.contains_key(header::TRANSFER_ENCODING) {
        headers.remove(header::CONTENT_LENGTH);
    }
    // Most messages list only `keep-alive`, which is removed below.
    let listed = header_values(headers, &header::CONNECTION).filter(|name| !name.eq_ignore_ascii_case("keep-alive"));
    let listed: Vec<_> = listed.map(str::to_ascii_lowercase).collect();
    for name in &listed {
        headers.remove(name.as_str());
    }
    remove_if(headers, |name| HOP_BY_HOP.contains(&name));
}

/// Removes the headers in which a proxy describes its client, because an untrusted client could forge them.
pub fn remove_forwarding_headers(headers: &mut HeaderMap) {
    remove_if(headers, |name| {
        // CGI and WSGI servers do not distinguish underscores from hyphens.
        let name = if name.contains('_') { Cow::Owned(name.replace('_', "-")) } else { Cow::Borrowed(name) };
        name.starts_with("x-forwarded-") || name == "forwarded" || name == "x-real-ip"
    });
}

/// Returns the protocol to which a request or response upgrades.
pub fn upgrade_protocol(headers: &HeaderMap) -> Option<HeaderValue> {
    if has_token(headers, &header::CONNECTION, "upgrade") { headers.get(header::UPGRADE).cloned() } else { None }
}

/// Sets the headers of an upgrade to `protocol`.
pub fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, protocol);
}

/// Waits until both connections have switched protocols, and returns them in the same order.
pub async fn upgraded(client: OnUpgrade, backend: OnUpgrade) -> hyper::Result<(TokioIo<Upgraded>, TokioIo<Upgraded>)> {
    let (client, backend) = tokio::try_join!(client, backend)?;
    Ok((TokioIo::new(client), TokioIo::new(backend)))
}

/// Copies data between two upgraded connections with [`copy_until_idle`].
pub async fn copy_upgraded(client: OnUpgrade, backend: OnUpgrade, idle_timeout: Duration) -> Result<(), BoxError> {
    let (client, backend) = upgraded(client, backend).await?;
    Ok(copy_until_idle(client, backend, idle_timeout).await?)
}

/// Like [`copy_upgraded`], but passes on a reset. The servers must have enabled their sockets' `ResetSwitch`.
pub async fn copy_upgraded_with_resets(
    client: OnUpgrade,
    backend: OnUpgrade,
    idle_timeout: Duration,
) -> Result<(), BoxError> {
    let (client, backend) = upgraded(client, backend).await?;
    Ok(copy_with_resets(client, backend, idle_timeout).await?)
}
