//! This crate's relay with a subscriber that knows only the base protocol.

use super::*;
use atproto::service_auth::Claims;
use atproto::{HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions};
use data_encoding::BASE64;
use futures_util::SinkExt;

const GET_NONCE: &str = "com.fedproxy.temp.xrpc.getRegistrationNonce";
const SUBSCRIBE: &str = "com.fedproxy.temp.xrpc.subscribe";

fn base_url(relay: &Server) -> Url {
    relay.url().to_string().parse().unwrap()
}

fn claims(key: &SigningKey, method: &str) -> Claims {
    Claims::new(key.public_key().to_string().parse().unwrap(), "did:web:localhost", method, WAIT_TIMEOUT)
}

async fn request_nonce(relay: &Server, key: &SigningKey, token: &str) -> reqwest::Response {
    let call = request("POST", &base_url(relay), &format!("/xrpc/{GET_NONCE}")).bearer_auth(token);
    call.body(json!({"key": key.public_key(), "signatures": []}).to_string()).send().await.unwrap()
}

/// Returns the parameters of a registration of `key`, in which `signer` has signed the nonce.
async fn parameters(relay: &Server, key: &SigningKey, signer: &SigningKey) -> [(&'static str, String); 3] {
    parameters_with_tokens(relay, key, signer, |method| claims(key, method).sign(key).expose().to_owned()).await
}

/// Like [`parameters`], with the service token that `token` returns for each method.
async fn parameters_with_tokens(
    relay: &Server,
    key: &SigningKey,
    signer: &SigningKey,
    token: impl Fn(&str) -> String,
) -> [(&'static str, String); 3] {
    let response = json_body(request_nonce(relay, key, &token(GET_NONCE)).await).await;
    let (did, nonce) = (key.public_key().to_string(), response["nonce"].as_str().unwrap());
    let signature = BASE64.encode(&signer.sign(&BASE64.decode(nonce.as_bytes()).unwrap()));
    let registration = json!({
        "$type": "com.fedproxy.temp.xrpc.registration", "key": did, "nonce": nonce,
        "signatures": [{"key": did, "signature": signature}],
    });
    [("registration", registration.to_string()), ("did", did), ("service_auth", token(SUBSCRIBE))]
}

async fn subscribe(relay: &Server, parameters: &[(&str, String)]) -> Socket {
    let query = url::form_urlencoded::Serializer::new(String::new()).extend_pairs(parameters).finish();
    open_websocket(&base_url(relay), &format!("/xrpc/{SUBSCRIBE}?{query}")).await
}

async fn register(relay: &Server, key: &SigningKey) -> (Socket, Url) {
    let mut socket = subscribe(relay, &parameters(relay, key, key).await).await;
    let registered = next_frame(&mut socket, "registered").await;
    let subdomain = key.public_key().to_string().to_lowercase().replace(':', "-");
    assert_eq!(registered["subdomain"], subdomain);
    assert_eq!(registered["ingressRef"], format!("did:web:{subdomain}.localhost"));
    (socket, format!("http://{subdomain}.localhost:{}", relay.local_addr().port()).parse().unwrap())
}

/// The subscribers of these tests do not answer keepalive requests.
async fn start_patient_relay() -> Server {
    start_relay(|options| options.limits.silence_timeout = WAIT_TIMEOUT).await
}

#[tokio::test]
async fn bad_registrations_are_refused() {
    let relay = start_patient_relay().await;
    let (key, other) = (new_key(), new_key());
    let valid = claims(&key, GET_NONCE);
    for (token, reason) in [
        (valid.sign(&other), "signature"),
        (Claims { aud: "did:web:other.test".into(), ..valid.clone() }.sign(&key), "aud"),
        (Claims { exp: 1, ..valid.clone() }.sign(&key), "expired"),
        (claims(&key, SUBSCRIBE).sign(&key), "lxm"),
        (atproto::Secret::new("text"), "malformed"),
    ] {
        assert_error(request_nonce(&relay, &key, token.expose()).await, 401, "AuthenticationRequired", reason).await;
    }
    assert_error(request_nonce(&relay, &other, valid.sign(&key).expose()).await, 400, "InvalidRequest", "issuer").await;

    let [registration, did, token] = parameters(&relay, &key, &key).await;
    let [_, other_did, other_token] = parameters(&relay, &other, &other).await;
    let mut first = subscribe(&relay, &[registration.clone(), did.clone(), token.clone()]).await;
    next_frame(&mut first, "registered").await;
    for (parameters, expected) in [
        (vec![registration.clone(), did.clone(), token.clone()], "has been used"),
        (vec![registration.clone(), did.clone()], "token is missing"),
        (vec![registration.clone(), other_did.clone(), token.clone()], "did must be"),
        (vec![registration, other_did, other_token], "another key"),
        (vec![("registration", "[".into()), did, token], "malformed"),
        (parameters(&relay, &key, &other).await.into(), "has not signed"),
    ] {
        let (code, reason) = close_of(&mut subscribe(&relay, &parameters).await).await;
        assert!(code == 1008 && reason.contains(expected), "{code} {reason}");
    }

    // Only a valid registration of the same key replaces the first, and the end of the first does not remove it.
    let (mut second, url) = register(&relay, &key).await;
    assert_eq!(close_of(&mut first).await, (1008, "another client has registered the same key".into()));
    let visit = tokio::spawn(request("GET", &url, "/").send());
    next_frame(&mut second, "request").await;
    drop(second);
    assert_error(visit.await.unwrap().unwrap(), 502, "RelayError", "disconnected").await;
}

const ACCOUNT: &str = "did:plc:aaaaaaaaaaaaaaaaaaaaaaaa";

fn account_token(account: &str, signer: &SigningKey, method: &str) -> String {
    Claims::new(account.parse().unwrap(), "did:web:localhost", method, WAIT_TIMEOUT).sign(signer).expose().to_owned()
}

/// Starts a relay, and a PLC directory on loopback that knows only [`ACCOUNT`].
async fn start_resolving_relay(account_key: &SigningKey, http: HttpOptions) -> Server {
    let key = json!({
        "id": format!("{ACCOUNT}#atproto"), "type": "Multikey", "controller": ACCOUNT,
        "publicKeyMultibase": account_key.public_key().to_multikey(),
    });
    let document = json!({"id": ACCOUNT, "verificationMethod": [key]});
    let path = format!("/{ACCOUNT}");
    let answer = move |uri: http::Uri| async move {
        if uri.path() == path { Ok(axum::Json(document)) } else { Err(http::StatusCode::NOT_FOUND) }
    };
    let directory = serve(Router::new().fallback(answer)).await;
    let resolver_options =
        ResolverOptions::new(format!("http://{directory}").parse().unwrap(), HandleResolution::DnsAndHttps);
    start_relay(|options| {
        options.limits.silence_timeout = WAIT_TIMEOUT;
        options.resolver = Some(Resolver::new(HttpClient::new(http), resolver_options));
    })
    .await
}

#[tokio::test]
async fn an_account_registers_a_key_that_it_holds() {
    let account_key = new_key();
    let key = new_key();
    let relay = start_resolving_relay(&account_key, HttpOptions::loopback()).await;
    let token = |method: &str| account_token(ACCOUNT, &account_key, method);
    let mut socket = subscribe(&relay, &parameters_with_tokens(&relay, &key, &key, token).await).await;
    let subdomain = key.public_key().to_string().to_lowercase().replace(':', "-");
    assert_eq!(next_frame(&mut socket, "registered").await["subdomain"], subdomain);

    let without_key = parameters_with_tokens(&relay, &key, &account_key, token).await;
    let mut forged = parameters_with_tokens(&relay, &key, &key, token).await;
    forged[2].1 = account_token(ACCOUNT, &key, SUBSCRIBE);
    for (parameters, expected) in [(without_key, "has not signed"), (forged, "signature")] {
        let (code, reason) = close_of(&mut subscribe(&relay, &parameters).await).await;
        assert!(code == 1008 && reason.contains(expected), "{code} {reason}");
    }
    for (account, expected) in [(ACCOUNT, "signature"), ("did:plc:bbbbbbbbbbbbbbbbbbbbbbbb", "not found")] {
        let response = request_nonce(&relay, &key, &account_token(account, &key, GET_NONCE)).await;
        assert_error(response, 401, "AuthenticationRequired", expected).await;
    }
}

#[tokio::test]
async fn an_account_needs_a_resolver_whose_guard_allows_its_directory() {
    let key = new_key();
    let token = account_token(ACCOUNT, &key, GET_NONCE);
    let guarded = start_resolving_relay(&key, HttpOptions::default()).await;
    for (relay, expected) in [(guarded, "cannot resolve"), (start_patient_relay().await, "did:key")] {
        assert_error(request_nonce(&relay, &key, &token).await, 401, "AuthenticationRequired", expected).await;
    }
}

#[tokio::test]
async fn requests_and_responses_travel_in_frames() {
    let relay = start_patient_relay().await;
    let ((mut socket, url), (mut other, other_url)) =
        (register(&relay, &new_key()).await, register(&relay, &new_key()).await);
    let visit = tokio::spawn(request("POST", &url, "/a%20b?x=1&x=2").bearer_auth("t").body("{ \"n\": 1 }").send());
    let call = next_frame(&mut socket, "request").await;
    assert_eq!([&call["method"], &call["path"], &call["rawBody"]], ["POST", "/a%20b", "{ \"n\": 1 }"]);
    assert_eq!([&call["params"], &call["body"]], [&json!({"x": "2"}), &json!({"n": 1})]);
    assert_eq!(call["headers"]["authorization"], "Bearer t");

    // Another subscriber cannot answer the request. Its own exchange shows that the relay has read the attempt.
    other.send(frame("response", json!({"requestId": call["requestId"], "status": 200}))).await.unwrap();
    other.send(Message::text("not a frame")).await.unwrap();
    let other_visit = tokio::spawn(request("GET", &other_url, "/").send());
    let id = next_frame(&mut other, "request").await["requestId"].take();
    let page = json!({"requestId": id, "body": "<p>", "contentType": "text/html", "headers": null});
    other.send(frame("response", page)).await.unwrap();
    let page = other_visit.await.unwrap().unwrap();
    assert_eq!(page.headers()["content-type"], "text/html");
    assert_eq!(page.text().await.unwrap(), "<p>");

    let headers = json!({
        "DPoP-Nonce": "n", "set-cookie": ["a=1; domain=localhost", "b=2"], "content-length": "1", "x-bad": "a\r\nb: c",
    });
    let answer = json!({"requestId": call["requestId"], "status": 201, "body": {"ok": true}, "headers": headers});
    socket.send(frame("response", answer)).await.unwrap();
    let response = visit.await.unwrap().unwrap();
    assert!(response.status() == 201 && response.headers()["dpop-nonce"] == "n");
    assert_eq!(response.headers().get_all("set-cookie").iter().collect::<Vec<_>>(), ["a=1", "b=2"]);
    assert!(!response.headers().contains_key("x-bad"));
    assert_eq!(json_body(response).await, json!({"ok": true}));

    let post = async |body: Vec<u8>| request("POST", &url, "/").body(body).send().await.unwrap();
    assert_error(post(vec![0xff]).await, 415, "UnsupportedMediaType", "UTF-8").await;
    assert_error(post(vec![b'x'; (2 << 20) + 1]).await, 413, "PayloadTooLarge", "2097152").await;
}

#[tokio::test]
async fn subscriptions_carry_events_data_and_close_codes() {
    let relay = start_patient_relay().await;
    let (mut socket, url) = register(&relay, &new_key()).await;
    let mut visitor = open_websocket(&url, "/xrpc/com.example.watch?cursor=5").await;
    let opened = next_frame(&mut socket, "subscribe").await;
    assert_eq!([&opened["nsid"], &opened["params"]["cursor"]], ["com.example.watch", "5"]);
    let id = &opened["subscriptionId"];
    visitor.send(Message::binary(vec![0xff])).await.unwrap();
    assert_eq!(next_frame(&mut socket, "subscriptionData").await["data"], "/w==");
    for message in [
        frame("subscriptionOpen", json!({"subscriptionId": id})),
        frame("subscriptionEvent", json!({"subscriptionId": id, "message": {"seq": 6}})),
        frame("subscriptionData", json!({"subscriptionId": id, "data": "/gA="})),
        frame("subscriptionClose", json!({"subscriptionId": id, "code": 4321, "reason": "é".repeat(100)})),
    ] {
        socket.send(message).await.unwrap();
    }
    assert_eq!(next_message(&mut visitor).await, Message::text(r#"{"seq":6}"#));
    assert_eq!(next_message(&mut visitor).await, Message::binary(vec![0xfe, 0]));
    assert_eq!(close_of(&mut visitor).await, (4321, "é".repeat(61)));

    let mut visitor = open_websocket(&url, "/xrpc/com.example.watch").await;
    drop(socket);
    assert_eq!(close_of(&mut visitor).await.0, 4004);
}

#[tokio::test]
async fn a_silent_subscriber_is_evicted() {
    let relay = start_relay(|options| {
        options.limits.keepalive_interval = Duration::from_millis(10);
        options.limits.silence_timeout = Duration::from_millis(500);
    })
    .await;
    let (mut socket, url) = register(&relay, &new_key()).await;
    assert_eq!(close_of(&mut socket).await, (4004, "the keepalive timed out".into()));
    eventually_true("the eviction", async || fetch(&url, "/").await.status() == 404).await;
    assert_eq!(close_of(&mut open_websocket(&url, "/xrpc/com.example.watch").await).await.0, 4004);
}

#[tokio::test]
async fn the_relay_sends_keepalive_requests() {
    let relay = start_relay(|options| options.limits.keepalive_interval = Duration::from_millis(10)).await;
    let (mut socket, _) = register(&relay, &new_key()).await;
    let ping: Value = serde_json::from_str(next_message(&mut socket).await.to_text().unwrap()).unwrap();
    assert_eq!([&ping["method"], &ping["path"]], ["GET", "/xrpc/com.publicdomainrelay.temp.keepalive.ping"]);
}
