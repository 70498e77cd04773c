//! Parses webhook responses, and formats failures with the messages of Kubernetes' Go client.

use http::StatusCode;
use serde_json::Value;
use std::error::Error;
use std::io::{self, ErrorKind};

/// Maximum number of characters of a response body that an error message quotes.
const MAX_QUOTED_CHARS: usize = 1024;

/// Parses the JSON body of a successful response.
pub(super) fn parse(status: StatusCode, body: &[u8]) -> Result<Value, String> {
    if !status.is_success() {
        return Err(status_message(status, body));
    }
    serde_json::from_slice(body).map_err(|error| format!("couldn't decode the response as JSON: {error}"))
}

/// The message for an HTTP error status.
fn status_message(status: StatusCode, body: &[u8]) -> String {
    match status.as_u16() {
        400 => "the server rejected our request for an unknown reason".into(),
        401 => "the server has asked for the client to provide credentials".into(),
        404 => "the server could not find the requested resource".into(),
        405 => "the server does not allow this method on the requested resource".into(),
        409 => "the server reported a conflict".into(),
        422 => "the server rejected our request due to an error in our request".into(),
        429 => "the server has received too many requests and has asked us to try again later".into(),
        503 => "the server is currently unable to handle the request".into(),
        504 => {
            "the server was unable to return a response in the time allotted, but may still be processing the request"
                .into()
        }
        code if code >= 500 => {
            let text: String = String::from_utf8_lossy(body).trim().chars().take(MAX_QUOTED_CHARS).collect();
            let text = if text.is_empty() { "unknown".to_owned() } else { text };
            format!("an error on the server ({text:?}) has prevented the request from succeeding")
        }
        code => format!("the server responded with the status code {code} but did not return more information"),
    }
}

/// The message for a failed DNS lookup or TCP connection.
pub(super) fn unreachable(authority: &str, error: &io::Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => format!("dial tcp {authority}: connect: connection refused"),
        ErrorKind::HostUnreachable => format!("dial tcp {authority}: connect: no route to host"),
        _ if error.raw_os_error().is_none() => format!("dial tcp: lookup {authority}: no such host"),
        _ => format!("dial tcp {authority}: {error}"),
    }
}

/// The message for an address in a network that is not allowed.
pub(super) fn forbidden(authority: &str) -> String {
    format!(
        "dial tcp {authority}: webhooks may not be in this network; the server's operator can allow it (CLI: `serve \
         --webhook-allow-network`)"
    )
}

/// The message for a failed TLS handshake.
pub(super) fn handshake_failed(authority: &str, error: &io::Error) -> String {
    use rustls::CertificateError as CertError;
    let tls = error.get_ref().and_then(|source| source.downcast_ref::<rustls::Error>());
    let Some(rustls::Error::InvalidCertificate(cause)) = tls else {
        return if error.kind() == ErrorKind::UnexpectedEof { "EOF".into() } else { format!("tls: {error}") };
    };
    let message = match cause {
        CertError::UnknownIssuer => "certificate signed by unknown authority".into(),
        CertError::Expired
        | CertError::ExpiredContext { .. }
        | CertError::NotValidYet
        | CertError::NotValidYetContext { .. } => "certificate has expired or is not yet valid".into(),
        CertError::NotValidForName | CertError::NotValidForNameContext { .. } => {
            let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
            format!("certificate is not valid for {host}")
        }
        other => other.to_string(),
    };
    format!("tls: failed to verify certificate: x509: {message}")
}

/// The message for a connection that failed during the request.
pub(super) fn connection_failed(error: &hyper::Error) -> String {
    if error.is_incomplete_message() || error.is_closed() || error.is_canceled() {
        return "EOF".into();
    }
    error.source().map_or_else(|| error.to_string(), ToString::to_string)
}
