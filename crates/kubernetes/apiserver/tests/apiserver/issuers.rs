//! Bootstrap tokens, OpenID Connect tokens, and ServiceAccount issuer discovery.

use crate::support::{TestServer, builder, get, post, start, start_with};
use apiserver::Options;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use http_body_util::Full;
use hyper_util::rt::TokioIo;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, UnparsedPublicKey,
};
use rustls::pki_types::PrivateKeyDer;
use serde_json::{Value, json};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::net::TcpListener;
use transport::tcp::Acceptor;

const TOKEN_REVIEWS: &str = "/apis/authentication.k8s.io/v1/tokenreviews";
const SELF_REVIEWS: &str = "/apis/authentication.k8s.io/v1/selfsubjectreviews";

async fn review_token(env: &TestServer, cluster: &str, token: &str) -> Value {
    let reply = post(&env.admin(cluster).await, TOKEN_REVIEWS, json!({"spec": {"token": token}})).await;
    assert_eq!(reply.status, 201, "{}", reply.text());
    reply.json()["status"].clone()
}

#[tokio::test]
async fn bootstrap_token_is_valid_only_in_its_cluster() {
    let env = start().await;
    env.create_cluster("a").await;
    let secret = json!({
        "metadata": {"name": "bootstrap-token-07401b"},
        "type": "bootstrap.kubernetes.io/token",
        "stringData": {
            "token-id": "07401b",
            "token-secret": "f395accd246ae52d",
            "usage-bootstrap-authentication": "true",
            "auth-extra-groups": "system:bootstrappers:workers",
        },
    });
    let created = post(&env.admin("a").await, "/api/v1/namespaces/kube-system/secrets", secret).await;
    assert_eq!(created.status, 201, "{}", created.text());
    let token = "07401b.f395accd246ae52d";
    let client = env.with_token(token);
    let self_review = post(&client, &format!("/clusters/a{SELF_REVIEWS}"), json!({})).await.json();
    assert_eq!(self_review["status"]["userInfo"]["username"], "system:bootstrap:07401b");
    for prefix in ["", "/clusters/root", "/clusters/none"] {
        assert_eq!(get(&client, &format!("{prefix}/version")).await.status, 401, "{prefix}");
    }
    let status = review_token(&env, "a", token).await;
    let groups = json!(["system:bootstrappers", "system:bootstrappers:workers", "system:authenticated"]);
    assert_eq!((&status["authenticated"], &status["user"]["groups"]), (&json!(true), &groups));
    assert_eq!(review_token(&env, "root", token).await["authenticated"], json!(false));
    assert_eq!(review_token(&env, "a", "07401b.0000000000000000").await["authenticated"], json!(false));
}

/// A mock OIDC issuer that publishes its key behind a redirect, and counts requests.
struct Issuer {
    url: String,
    certificate: String,
    key: EcdsaKeyPair,
    request_count: Arc<AtomicUsize>,
}

impl Issuer {
    #[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
    async fn start() -> Self {
        let random = SystemRandom::new();
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8.as_ref(), &random).unwrap();
        let certified = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
        let tls_key = PrivateKeyDer::try_from(certified.signing_key.serialize_der()).unwrap();
        let tls = transport::tls::server(vec![certified.cert.der().clone()], tls_key).unwrap();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let point = key.public_key().as_ref();
        let (x, y) = (URL_SAFE_NO_PAD.encode(&point[1..33]), URL_SAFE_NO_PAD.encode(&point[33..]));
        let key_set = json!({"keys": [{"kty": "EC", "crv": "P-256", "kid": "one", "use": "sig", "x": x, "y": y}]});
        let discovery = json!({"issuer": url, "jwks_uri": format!("{url}/moved")});
        let request_count = Arc::new(AtomicUsize::new(0));
        let (acceptor, count) = (tokio_rustls::TlsAcceptor::from(Arc::new(tls)), Arc::clone(&request_count));
        tokio::spawn(async move {
            loop {
                let (stream, _) = Acceptor::new(&listener, "the test server").accept().await;
                let Ok(stream) = acceptor.accept(stream).await else { continue };
                let reply = |request: http::Request<hyper::body::Incoming>| {
                    let document = match request.uri().path() {
                        "/keys" => &key_set,
                        "/.well-known/openid-configuration" => &discovery,
                        _ => &Value::Null,
                    };
                    count.fetch_add(1, Ordering::Relaxed);
                    let mut response = http::Response::new(Full::new(Bytes::from(document.to_string())));
                    if request.uri().path() == "/moved" {
                        *response.status_mut() = http::StatusCode::FOUND;
                        response.headers_mut().insert("location", "/keys".parse().unwrap());
                    }
                    async move { Ok::<_, std::convert::Infallible>(response) }
                };
                let service = hyper::service::service_fn(reply);
                let _ =
                    hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
            }
        });
        Self { url, certificate: certified.cert.pem(), key, request_count }
    }

    fn token(&self, overrides: Value) -> String {
        let mut claims =
            json!({"iss": self.url, "aud": "me", "exp": 4_000_000_000_u64, "sub": "ann", "groups": ["dev"]});
        overrides.as_object().unwrap().iter().for_each(|(claim, value)| claims[claim] = value.clone());
        let encode_part = |value: &Value| URL_SAFE_NO_PAD.encode(value.to_string());
        let signing_input = format!("{}.{}", encode_part(&json!({"alg": "ES256", "kid": "one"})), encode_part(&claims));
        let signature = self.key.sign(&SystemRandom::new(), signing_input.as_bytes()).unwrap();
        format!("{signing_input}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

#[tokio::test]
async fn oidc_tokens_are_valid_only_in_configured_clusters() {
    let issuer = Issuer::start().await;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("authentication.yaml");
    let configuration = json!({
        "apiVersion": "apiserver.config.k8s.io/v1",
        "kind": "AuthenticationConfiguration",
        "jwt": [{
            "issuer": {"url": issuer.url, "audiences": ["me"], "certificateAuthority": issuer.certificate},
            "clusters": ["a"],
            "claimMappings": {
                "username": {"claim": "sub", "prefix": "id:"},
                "groups": {"expression": "claims.groups"},
            },
        }],
    });
    std::fs::write(&path, configuration.to_string()).unwrap();
    let env = start_with(builder(Options { authentication_config: Some(path), ..Options::default() }).await).await;
    env.create_cluster("a").await;
    let token = issuer.token(json!({}));
    let client = env.with_token(&token);
    let self_review = post(&client, &format!("/clusters/a{SELF_REVIEWS}"), json!({})).await.json();
    let user = &self_review["status"]["userInfo"];
    assert_eq!((&user["username"], &user["groups"]), (&json!("id:ann"), &json!(["dev", "system:authenticated"])));
    assert_eq!(get(&client, "/clusters/a/api/v1/pods").await.status, 403);
    assert_eq!(get(&client, "/clusters/root/version").await.status, 401);
    assert_eq!(review_token(&env, "a", &token).await["user"]["username"], "id:ann");
    assert_eq!(review_token(&env, "root", &token).await["authenticated"], json!(false));

    let other = Issuer::start().await;
    let forged = other.token(json!({"iss": issuer.url}));
    let rejected = [
        issuer.token(json!({"exp": 1})),
        issuer.token(json!({"aud": ["you"]})),
        issuer.token(json!({"nbf": 3_900_000_000_u64})),
        issuer.token(json!({"iss": "https://elsewhere.example"})),
        forged,
        format!("{token}x"),
    ];
    for token in rejected {
        assert_eq!(get(&env.with_token(&token), "/clusters/a/version").await.status, 401, "{token}");
    }
    assert_eq!(issuer.request_count.load(Ordering::Relaxed), 3, "the discovery document, the redirect and the keys");
}

#[tokio::test]
async fn invalid_authentication_configuration_fails_startup() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("authentication.yaml");
    std::fs::write(&path, "apiVersion: v1\nkind: AuthenticationConfiguration\njwt: []\n").unwrap();
    let store = Arc::new(store::Memory::default());
    let options = Options { authentication_config: Some(path), ..Options::default() };
    let opened = apiserver::ServerBuilder::open(store, Vec::new(), |_| Vec::new(), options, Default::default()).await;
    assert!(matches!(opened, Err(apiserver::OpenError::Issuers(apiserver::IssuerError::Configuration { .. }))));
}

#[tokio::test]
async fn service_account_tokens_verify_against_the_published_jwks() {
    let env = start().await;
    env.create_cluster("a").await;
    env.create_cluster("b").await;
    let admin = env.admin("a").await;
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token";
    let token = post(&admin, path, json!({})).await.json()["status"]["token"].as_str().unwrap().to_owned();
    let parts: Vec<&str> = token.split('.').collect();
    let decode_part =
        |index: usize| -> Value { serde_json::from_slice(&URL_SAFE_NO_PAD.decode(parts[index]).unwrap()).unwrap() };

    // ServiceAccounts may read the discovery documents, but ordinary users may not.
    let account = env.with_token(&token);
    let configuration = get(&account, "/.well-known/openid-configuration").await;
    assert_eq!(
        (configuration.status, &configuration.headers["content-type"]),
        (200, &"application/json".parse().unwrap())
    );
    let configuration = configuration.json();
    assert_eq!(configuration["issuer"], decode_part(1)["iss"]);
    assert_eq!(configuration["jwks_uri"], format!("https://{}/openid/v1/jwks", env.address));
    assert_eq!(get(&env.user("a", "bob", &[]).await, "/openid/v1/jwks").await.status, 403);

    let keys = get(&account, "/clusters/a/openid/v1/jwks").await;
    assert_eq!(keys.headers["content-type"], "application/jwk-set+json");
    let key = &keys.json()["keys"][0];
    assert_eq!((&key["kid"], &key["alg"]), (&decode_part(0)["kid"], &decode_part(0)["alg"]));
    let coordinate = |name: &str| URL_SAFE_NO_PAD.decode(key[name].as_str().unwrap()).unwrap();
    let point = [vec![4], coordinate("x"), coordinate("y")].concat();
    let signed = token.rsplit_once('.').unwrap().0;
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point)
        .verify(signed.as_bytes(), &URL_SAFE_NO_PAD.decode(parts[2]).unwrap())
        .unwrap();

    let other = get(&env.admin("b").await, "/clusters/b/.well-known/openid-configuration").await.json();
    assert_ne!(other["issuer"], configuration["issuer"]);
    assert!(other["jwks_uri"].as_str().unwrap().ends_with("/clusters/b/openid/v1/jwks"));
}
