//! Tests the parsing of `clientConfig` and of webhook responses.

use super::*;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use serde_json::json;

#[test]
fn parses_service_and_url_client_configs() {
    let service = json!({"service": {"namespace": "n", "name": "s", "path": "/p/q", "port": 8443}});
    let service_location = |name: &str, port| Location::Service { namespace: "n".into(), name: name.into(), port };
    let address = |host: &str, port| Location::Address { host: host.into(), port };
    for (config, expected, authority, path) in [
        (service, service_location("s", 8443), "s.n.svc:8443", "/p/q"),
        (json!({"service": {"namespace": "n", "name": "s"}}), service_location("s", 443), "s.n.svc:443", "/"),
        (json!({"url": "https://example.com/x"}), address("example.com", 443), "example.com", "/x"),
        (json!({"url": "https://[::1]:99"}), address("::1", 99), "[::1]:99", "/"),
    ] {
        let client = Client::new(&config);
        assert_eq!((client.location, &*client.authority, &*client.path), (expected, authority, path));
        assert!(client.server_name.is_ok() && client.tls_config.is_ok());
    }
}

#[test]
fn webhooks_share_the_public_cas() {
    let [first, second] = ["https://a.example", "https://b.example"].map(|url| Client::new(&json!({"url": url})));
    assert!(Arc::ptr_eq(&first.tls_config.unwrap(), &second.tls_config.unwrap()));
}

/// If an invalid bundle were ignored, the client would trust the public CAs instead.
#[test]
fn a_bundle_that_cannot_be_used_is_an_error() {
    let garbage = STANDARD.encode("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n");
    for bundle in [format!("{garbage}\n"), garbage, STANDARD.encode("no PEM"), "no base64!".to_owned()] {
        let client = Client::new(&json!({"url": "https://example.com", "caBundle": bundle}));
        assert!(client.tls_config.unwrap_err().starts_with("unable to load root certificates: "), "{bundle}");
    }
    let generated = rcgen::generate_simple_self_signed(vec!["example.com".to_owned()]).unwrap();
    let valid_bundle = format!("{}\n", STANDARD.encode(generated.cert.pem()));
    assert!(Client::new(&json!({"url": "https://example.com", "caBundle": valid_bundle})).tls_config.is_ok());
}

#[test]
fn error_statuses_and_invalid_json_are_reported() {
    for (code, body, expected) in [
        (404, "", "the server could not find the requested resource"),
        (500, "oh", "an error on the server (\"oh\") has prevented the request from succeeding"),
        (302, "", "the server responded with the status code 302 but did not return more information"),
        (200, "<html>", "couldn't decode the response as JSON: expected value at line 1 column 1"),
    ] {
        let status = StatusCode::from_u16(code).unwrap();
        assert_eq!(response::parse(status, body.as_bytes()).unwrap_err(), expected);
    }
    assert_eq!(response::parse(StatusCode::OK, b"{}"), Ok(json!({})));
}
