//! Invalid service tokens, OAuth callbacks and cross-site requests are refused.
//!
//! The gateway is the user-facing HTTP API. A *service token* is a JWT that is signed with a user's AT Protocol key:
//! `iss` is the user's ID (a DID), `aud` is the gateway's, and `lxm` names the one method that it may call.
//! `gateway.authorize` runs an OAuth sign-in up to the redirect, and returns the browser's cookie and the callback URL.

use super::*;
use atproto::http::{Request, origin};
use atproto::{Curve, SigningKey, jwt};
use e2e::Mode;
use e2e::gateway::{cookie, outcome, send};
use http::header;
use serde_json::json;

#[test]
fn a_service_token_must_be_current_and_name_the_gateway_and_method() -> Result<()> {
    let (_network, gateway, user) = open_gateway(Mode::InProcess, &["--gateway-audience=did:web:alias.test"])?;
    let valid =
        || Claims::new(user.did.clone(), &gateway.did, "com.publicdomainrelay.temp.cluster.listClusters", WAIT_TIMEOUT);
    let (key, now) = (&user.key, jwt::now());
    for (token, status, message) in [
        (valid().sign(key), 200, "clusters"),
        (Claims { aud: "did:web:alias.test".into(), ..valid() }.sign(key), 200, "clusters"),
        (Claims { aud: "did:web:other.test".into(), ..valid() }.sign(key), 401, "aud must be"),
        (Claims { lxm: Some(SUBSCRIBE.into()), ..valid() }.sign(key), 401, "lxm must be"),
        (Claims { lxm: None, ..valid() }.sign(key), 401, "lxm must be"),
        (Claims { iat: Some(now - 70), exp: now - 10, ..valid() }.sign(key), 401, "has expired"),
        (Claims { exp: now + 600, ..valid() }.sign(key), 401, "at most 300 seconds"),
        (valid().sign(&SigningKey::generate(Curve::P256)), 401, "signature"),
        (
            Claims { iss: format!("did:plc:{}", "a".repeat(24)).parse()?, ..valid() }.sign(key),
            503,
            "ClusterUnavailable",
        ),
        (Secret::new("a".repeat(10_000)), 401, "not a service-auth JWT"),
        (Secret::new("swc_unknown"), 401, "sign in again"),
    ] {
        let response = gateway.try_call(&Credential::Bearer(token.expose().into()), "listClusters", &json!({}))?;
        let body = String::from_utf8_lossy(&response.body);
        assert!(response.status == status && body.contains(message), "expected {message}: {} {body}", response.status);
    }
    gateway.env.teardown()
}

#[test]
fn an_oauth_state_works_once_and_only_in_its_browser() -> Result<()> {
    let (_network, gateway, _) = open_gateway(Mode::InProcess, &[])?;
    let (browser, callback) = gateway.authorize(HANDLE)?;
    let response = gateway.get(&browser, callback.as_str())?;
    assert!(response.header("set-cookie").is_some_and(|cookie| cookie.contains("HttpOnly; SameSite=Strict")));
    for (credential, callback) in [
        (&browser, callback),
        (&browser, gateway.authorize(HANDLE)?.1),
        (&Credential::Anonymous, gateway.authorize(HANDLE)?.1),
    ] {
        let refused = gateway.get(credential, callback.as_str())?;
        assert_eq!((refused.header("location"), refused.header("set-cookie")), (Some("/?error=SignInExpired"), None));
    }
    gateway.call(&cookie(&response)?, "getSession", &json!({}))?;
    for input in [
        json!({"handle": HANDLE, "returnTo": "//other.test"}),
        json!({"handle": "unknown.test"}),
        json!({"handle": "a b"}),
    ] {
        assert_eq!(outcome(&gateway.request_sign_in(&input)?), "400 InvalidRequest", "{input}");
    }
    gateway.env.teardown()
}

#[test]
fn every_route_checks_the_origin_and_host_and_sends_the_csp() -> Result<()> {
    // A fast host sends these requests faster than the default limit allows.
    let (_network, gateway, _) = open_gateway(Mode::InProcess, &["--gateway-rate-limit=10000"])?;
    let session = gateway.sign_in(HANDLE)?;
    let Credential::Cookie(cookie) = &session else { bail!("a sign-in returns a cookie") };
    for route in ::gateway::ROUTES {
        let (path, is_post) = (route.path, route.method == http::Method::POST);
        let request = Request::new(route.method.clone(), gateway.url.join(path)?).header(header::COOKIE, cookie);
        if is_post || route.is_authenticated() {
            for origin in ["https://other.test", "null", &format!("{}0", origin(&gateway.url))] {
                assert_eq!(outcome(&send(request.clone().header(header::ORIGIN, origin))?), "403 Forbidden", "{path}");
            }
        }
        let without_origin = send(request.clone())?;
        if is_post && route.is_authenticated() {
            assert_eq!(outcome(&without_origin), "403 Forbidden", "{path}");
        }
        let csp = without_origin.header("content-security-policy").unwrap_or_default();
        assert!(csp.starts_with("default-src 'none'") && !csp.contains("unsafe"), "{path}: {csp}");
        assert_eq!(without_origin.header("x-content-type-options"), Some("nosniff"));
        let expected = if path == "/healthz" { "200" } else { "421 InvalidHost" };
        assert_eq!(outcome(&send(request.header(header::HOST, "other.test"))?), expected, "{path}");
    }
    // The refused deleteSession and revokeIdentity requests had no effect.
    gateway.call(&session, "getSession", &json!({}))?;
    gateway.env.teardown()
}
