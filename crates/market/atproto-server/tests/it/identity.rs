//! Identity resolution and service tokens, on a local network with one account.

use crate::*;
use atproto::http::{Request, append_path};
use atproto::service_auth::{self, Claims, Verifier, VerifierOptions};
use atproto::{AtIdentifier, Curve, HandleResolution, ResolveError, Resolver, ResolverOptions, SigningKey};
use atproto_server::plc::{Change, DidData, Operation};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::get;
use axum::{Json, Router};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const AUDIENCE: &str = "did:web:service.test";
const METHOD: &str = "com.example.ping";

fn numbered_did(number: u8) -> Did {
    format!("did:plc:{number:a>24}").parse().unwrap()
}

#[tokio::test]
async fn unknown_and_tombstoned_accounts_are_distinguished() {
    let Fixture { network, did, pds } = Fixture::new().await;
    let resolver = network.resolver();
    let identity = resolver.resolve(&AtIdentifier::from_input(" @First.Test ").unwrap()).await.unwrap();
    assert_eq!(identity.document.pds().as_ref(), Some(network.pds_url()));
    assert_eq!(resolver.resolve(&did.clone().into()).await, Ok(identity));
    for unknown in ["unknown.test", numbered_did(2).as_str()] {
        assert_eq!(resolver.resolve(&unknown.parse().unwrap()).await, Err(ResolveError::NotFound(unknown.into())));
    }
    // Deleting an account twice must succeed.
    for _ in 0..2 {
        network.tombstone(&did).await.unwrap();
    }
    assert_eq!(resolver.refresh_did(&did).await, Err(ResolveError::Tombstoned(did.clone())));
    assert_eq!(resolver.resolve_did(&did).await, Err(ResolveError::Tombstoned(did.clone())));
    assert_error(query(&pds, "server.getSession", &[]).await, "ExpiredToken");
    assert_ne!(network.ensure_account(HANDLE, PASSWORD).await.unwrap().did, did);
}

#[tokio::test]
async fn the_cache_shares_fetches_survives_an_outage_and_evicts() {
    let requests = Arc::new(AtomicUsize::new(0));
    let respond_once = move || async move {
        let is_first = requests.fetch_add(1, Ordering::SeqCst) == 0;
        is_first.then(|| Json(json!({"id": numbered_did(2)}))).ok_or(StatusCode::SERVICE_UNAVAILABLE)
    };
    let url = mocks::http(Router::new().fallback(respond_once)).await;
    let options = ResolverOptions {
        cache_capacity: 1.try_into().unwrap(),
        ..ResolverOptions::new(url.clone(), HandleResolution::Service(url))
    };
    let (resolver, did) = (Resolver::new(http_client(), options), numbered_did(2));
    futures_util::future::try_join_all((0..5).map(|_| resolver.resolve_did(&did))).await.unwrap();
    assert!(matches!(resolver.refresh_did(&did).await, Err(ResolveError::Unavailable { .. })));
    assert_eq!(resolver.resolve_did(&did).await.unwrap().id, did);
    assert_error(resolver.resolve_did(&numbered_did(3)).await, "503");
    assert_error(resolver.resolve_did(&did).await, "503");
}

#[tokio::test]
async fn handles_resolve_by_dns_and_https_and_are_verified_both_ways() {
    let document = async |headers: HeaderMap| {
        let host = headers["host"].to_str().unwrap();
        Json(json!({"id": format!("did:web:{host}"), "alsoKnownAs": [format!("at://{host}")]}))
    };
    let handle = async |headers: HeaderMap| {
        (headers["host"] == "web.test").then_some("did:web:web.test\n").ok_or(StatusCode::NOT_FOUND)
    };
    let router =
        Router::new().route("/.well-known/did.json", get(document)).route("/.well-known/atproto-did", get(handle));
    let http = mocks::https(&["dns.test", "web.test", "unclaimed.test", "ambiguous.test", "none.test"], router).await;
    let records = &[
        ("_atproto.dns.test", "unrelated"),
        ("_atproto.dns.test", "did=did:web:dns.test"),
        ("_atproto.unclaimed.test", "did=did:web:dns.test"),
        ("_atproto.ambiguous.test", "did=did:web:dns.test"),
        ("_atproto.ambiguous.test", "did=did:web:web.test"),
    ];
    let mut options = ResolverOptions::new("https://none.test".parse().unwrap(), HandleResolution::DnsAndHttps);
    options.dns_server = Some(mocks::dns(records).await);
    let resolver = Resolver::new(HttpClient::new(http), options);
    let resolve = async |name: &str| resolver.resolve(&name.parse().unwrap()).await;
    for handle in ["dns.test", "web.test"] {
        assert_eq!(resolve(handle).await.unwrap().did.as_str(), format!("did:web:{handle}"));
    }
    assert_eq!(resolve("did:web:unclaimed.test").await.unwrap().handle, None);
    assert_error(resolve("unclaimed.test").await, "does not claim");
    assert_error(resolve("ambiguous.test").await, "more than one DID");
    assert_error(resolve("none.test").await, "not found");
    assert_error(resolve("did:web:web.test:path").await, "did:web of a host name");
}

#[tokio::test]
async fn service_tokens_are_bound_to_a_method() {
    let Fixture { network, did, pds } = Fixture::new().await;
    let verifier = Verifier::new(network.resolver(), VerifierOptions::new(vec![AUDIENCE.into()]));
    let output = query(&pds, "server.getServiceAuth", &[("aud", AUDIENCE), ("lxm", METHOD)]).await.unwrap();
    for token in [secret(&output["token"]), network.service_token(&did, AUDIENCE, METHOD).await.unwrap()] {
        assert_eq!(verifier.verify(token.expose(), METHOD).await.unwrap().iss, did);
        assert_error(verifier.verify(token.expose(), "com.example.other").await, "lxm must be");
    }
    assert_eq!(verifier.verify("a.b.c", METHOD).await, Err(service_auth::Error::Malformed));
    assert_error(query(&pds, "server.getServiceAuth", &[("aud", AUDIENCE), ("exp", "1")]).await, "BadExpiration");
}

#[tokio::test]
async fn a_bad_signature_refreshes_the_key_once_per_interval() {
    let network = Fixture::new().await.network;
    let verifier = Verifier::new(network.resolver(), VerifierOptions::new(vec![AUDIENCE.into()]));
    let (rotation_key, mut log) = (SigningKey::generate(Curve::K256), Vec::new());
    // The first key fills the cache, the second causes a refresh, and the third hits the rate limit.
    for expected in [None, None, Some(service_auth::Error::BadSignature)] {
        let key = SigningKey::generate(Curve::P256);
        let data = DidData::for_account(
            &HANDLE.parse().unwrap(),
            network.pds_url(),
            &key.public_key(),
            vec![rotation_key.public_key()],
        );
        log.push(Operation::sign(Change::Set(data), log.last(), &rotation_key));
        let url = append_path(network.plc_url(), &format!("/{}", log[0].did()));
        let submit = Request::post(url, "application/json", json!(log.last()).to_string());
        assert_eq!(http_client().send(submit).await.unwrap().status, 200);
        let token = Claims::new(log[0].did(), AUDIENCE, METHOD, Duration::from_secs(60)).sign(&key);
        assert_eq!(verifier.verify(token.expose(), METHOD).await.err(), expected);
    }
}
