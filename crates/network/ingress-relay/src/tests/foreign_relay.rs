//! This crate's client with a relay that knows only the base protocol.

use super::*;
use futures_util::SinkExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use transport::tcp::Acceptor;

/// Starts a client for a [`Site`], and returns the relay's end of its connection. The relay accepts any registration.
async fn register_client() -> (Client, Socket) {
    let listener = TcpListener::bind(ANY_PORT).await.unwrap();
    let relay = RelayUrl::localhost(listener.local_addr().unwrap().port());
    let client = Client::start(client_options(&relay, Site::start("site").await.address));
    let accept = async {
        let (mut connection, _) = Acceptor::new(&listener, "the test server").accept().await;
        let mut request = Vec::new();
        while !request.ends_with(b"}") {
            request.push(connection.read_u8().await.unwrap());
        }
        assert!(request.starts_with(b"POST /xrpc/com.fedproxy.temp.xrpc.getRegistrationNonce "));
        connection.write_all(b"HTTP/1.0 200 OK\r\n\r\n{\"nonce\": \"AAAA\", \"signatures\": []}").await.unwrap();
        drop(connection);
        tokio_tungstenite::accept_async(Acceptor::new(&listener, "the test server").accept().await.0).await.unwrap()
    };
    let mut socket = bounded(accept).await;
    socket.send(frame("registered", json!({"subdomain": "name", "proxyRef": "did:web:name"}))).await.unwrap();
    bounded(client.registered()).await;
    assert!(!client.has_streams());
    (client, socket)
}

#[tokio::test]
async fn the_client_answers_request_frames() {
    let (_client, mut socket) = register_client().await;
    socket.send(frame("request", json!({"requestId": "slow", "method": "GET", "path": "/hang"}))).await.unwrap();
    let mut call = async |mut request: Value| {
        request["requestId"] = "id".into();
        socket.send(frame("request", request)).await.unwrap();
        loop {
            let response = next_frame(&mut socket, "response").await;
            if response["requestId"] == "id" {
                return response;
            }
        }
    };
    let ping = json!({"method": "GET", "path": "/xrpc/com.publicdomainrelay.temp.keepalive.ping", "params": null});
    assert_eq!(call(ping).await["status"], 200);

    let headers = json!({"host": "name.relay.test", "content-length": "99"});
    let request = json!({"method": "POST", "path": "/inspect/a", "params": {"q": "a&b"}, "headers": headers,
        "body": [1], "rawBody": "[ 1 ]"});
    let response = call(request).await;
    assert_eq!(response["contentType"], "application/json");
    let seen: Value = serde_json::from_str(response["body"].as_str().unwrap()).unwrap();
    assert_eq!(
        [&seen["uri"], &seen["body"], &seen["headers"]["host"]],
        ["/inspect/a?q=a%26b", "[ 1 ]", "name.relay.test"]
    );

    let redirect = call(json!({"method": "GET", "path": "/login"})).await;
    assert!(redirect["status"] == 303 && redirect["headers"]["location"] == "/?from=login", "{redirect}");
    for (path, reason) in [("/binary", "binary response"), ("no-slash", "start with a slash")] {
        let error = call(json!({"method": "GET", "path": path})).await;
        assert!(error["status"] == 502 && error["body"]["message"].as_str().unwrap().contains(reason), "{error}");
    }
}

#[tokio::test]
async fn the_client_serves_subscriptions() {
    let (_client, mut socket) = register_client().await;
    socket.send(frame("subscribe", json!({"subscriptionId": "a", "nsid": "com.example.echo"}))).await.unwrap();
    socket.send(frame("subscriptionData", json!({"subscriptionId": "a", "data": "/gA="}))).await.unwrap();
    next_frame(&mut socket, "subscriptionOpen").await;
    assert_eq!(next_frame(&mut socket, "subscriptionData").await["data"], "/gA=");

    socket.send(frame("subscriptionData", json!({"subscriptionId": "a", "data": "Ynll"}))).await.unwrap();
    let close = next_frame(&mut socket, "subscriptionClose").await;
    assert!(close["subscriptionId"] == "a" && close["code"] == 4321 && close["reason"] == "done", "{close}");

    socket.send(frame("subscribe", json!({"subscriptionId": "b", "nsid": "com.example.missing"}))).await.unwrap();
    let close = next_frame(&mut socket, "subscriptionClose").await;
    assert!(close["code"] == 1011 && close["reason"].as_str().unwrap().contains("404"), "{close}");
}

/// Sends a request, and returns the next response, which must be its own.
async fn exchange(socket: &mut Socket, mut request: Value) -> Value {
    request["requestId"] = "id".into();
    bounded(socket.send(frame("request", request))).await.unwrap();
    let response = next_frame(socket, "response").await;
    assert_eq!(response["requestId"], "id");
    response
}

#[tokio::test]
async fn a_large_frame_affects_only_its_own_request_or_subscription() {
    let (_client, mut socket) = register_client().await;
    let post = |text_bytes: usize| {
        let body = json!(["a".repeat(text_bytes)]);
        json!({"method": "POST", "path": "/inspect/a", "rawBody": body.to_string(), "body": body})
    };
    let served = exchange(&mut socket, post(4_100_000)).await;
    let seen: Value = serde_json::from_str(served["body"].as_str().unwrap()).unwrap();
    assert_eq!(seen["body"].as_str().unwrap().len(), 4_100_004);

    let refused = exchange(&mut socket, post(9 << 20)).await;
    assert!(refused["status"] == 413 && refused["body"]["error"] == "PayloadTooLarge", "{refused}");

    socket.send(frame("subscribe", json!({"subscriptionId": "a", "nsid": "com.example.echo"}))).await.unwrap();
    next_frame(&mut socket, "subscriptionOpen").await;
    let data = json!({"subscriptionId": "a", "data": "A".repeat(9 << 20)});
    bounded(socket.send(frame("subscriptionData", data))).await.unwrap();
    assert_eq!(next_frame(&mut socket, "subscriptionClose").await["code"], 1009);

    let without_raw_body = json!({"method": "POST", "path": "/echo", "body": {"n": [1]}});
    assert_eq!(exchange(&mut socket, without_raw_body).await["body"], r#"{"n":[1]}"#);
}

#[tokio::test]
async fn large_requests_and_responses_share_a_budget() {
    let (_client, mut socket) = register_client().await;
    let endless = json!({"method": "GET", "path": "/endless"});
    let too_large = exchange(&mut socket, endless.clone()).await;
    assert!(too_large["body"]["message"].as_str().unwrap().contains("too large"), "{too_large}");

    // The site does not answer these requests, so they keep 30 of the 32 MiB.
    for id in ["first", "second"] {
        let request =
            json!({"requestId": id, "method": "GET", "path": "/hang", "body": "a".repeat(15 << 20), "rawBody": ""});
        bounded(socket.send(frame("request", request))).await.unwrap();
    }
    let upload = json!({"method": "POST", "path": "/echo", "rawBody": "a".repeat(3 << 20)});
    for request in [upload, endless] {
        let refused = exchange(&mut socket, request).await;
        assert!(refused["status"] == 503 && refused["body"]["error"] == "Overloaded", "{refused}");
    }
    assert_eq!(exchange(&mut socket, json!({"method": "GET", "path": "/"})).await["body"], "site");
}
