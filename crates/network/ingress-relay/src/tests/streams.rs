//! This crate's client with this crate's relay.

use super::*;
use crate::{ServerError, Status, TlsFiles};
use futures_util::SinkExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use transport::tcp::Acceptor;

async fn disconnection(client: &Client) -> String {
    let mut status = client.status();
    let status = bounded(status.wait_for(|status| matches!(status, Status::Disconnected(_)))).await.unwrap().clone();
    format!("{status:?}")
}

#[tokio::test]
async fn a_web_site_works_behind_the_relay() {
    let relay = start_relay(|_| {}).await;
    let client = publish(&relay, Site::start("first").await.address).await;
    let other = publish(&relay, Site::start("second").await.address).await;
    let url = client.url();
    assert!(url.as_str().starts_with("http://did-key-zq3s"), "{url}");
    assert_eq!(fetch(url, "/").await.text().await.unwrap(), "first");
    assert_eq!(fetch(other.url(), "/").await.text().await.unwrap(), "second");
    assert_eq!(request("HEAD", url, "/").send().await.unwrap().headers()["content-length"], "5");

    let path = "/inspect/a%2Fb?x=1&x=2&flag&y=%FF+z";
    let call = request("PUT", url, path).header("cookie", "a=1").header("x-forwarded-for", "203.0.113.1").body("text");
    let seen = json_body(call.send().await.unwrap()).await;
    assert_eq!([&seen["method"], &seen["uri"], &seen["body"]], ["PUT", path, "text"]);
    let headers = ["host", "cookie", "x-forwarded-for", "x-forwarded-proto"].map(|name| &seen["headers"][name]);
    assert_eq!(headers, [url.authority(), "a=1", "127.0.0.1", "http"]);

    // The body is larger than the flow control window, and is not UTF-8.
    let body: Vec<u8> = (0..1_200_000_u32).map(|index| (index % 251) as u8).collect();
    let echoed = request("POST", url, "/echo").body(body.clone()).send().await.unwrap();
    assert!(echoed.bytes().await.unwrap() == body);

    let login = fetch(url, "/login").await;
    assert_eq!((login.status().as_u16(), login.headers()["location"].to_str().unwrap()), (303, "/?from=login"));
    assert_eq!(login.headers().get_all("set-cookie").iter().collect::<Vec<_>>(), ["a=1; HttpOnly", "b=2"]);
    let missing = fetch(url, "/missing").await;
    assert!(missing.status() == 404 && !missing.headers().contains_key("x-ingress-relay-error"));

    let url = url.clone();
    drop(client);
    eventually_true("the subscriber to be removed", async || fetch(&url, "/").await.status() == 404).await;
    assert_error(fetch(&url, "/").await, 404, "NotFound", "no subscriber").await;
    let foreign_host = request("GET", other.url(), "/").header("host", "other.test").send().await.unwrap();
    assert_error(foreign_host, 404, "NotFound", "serves only localhost").await;
}

#[tokio::test]
async fn websockets_pass_with_their_subprotocol_and_close_code() {
    let relay = start_relay(|_| {}).await;
    let client = publish(&relay, Site::start("site").await.address).await;
    let mut request = websocket_request(client.url(), "/socket");
    request.headers_mut().insert("sec-websocket-protocol", "other, chat".parse().unwrap());
    let (mut socket, response) =
        bounded(tokio_tungstenite::client_async(request, connect(client.url()).await)).await.unwrap();
    assert_eq!(response.headers()["sec-websocket-protocol"], "chat");
    for message in [Message::text("not JSON"), Message::binary(vec![0xff; 600_000]), Message::text("")] {
        socket.send(message.clone()).await.unwrap();
        assert!(next_message(&mut socket).await == message);
    }
    socket.send(Message::text("bye")).await.unwrap();
    assert_eq!(close_of(&mut socket).await, (4321, "done".into()));

    let request = websocket_request(client.url(), "/missing");
    let error = bounded(tokio_tungstenite::client_async(request, connect(client.url()).await)).await.unwrap_err();
    assert!(error.to_string().contains("404"), "{error}");
}

#[tokio::test]
async fn slow_calls_and_consumers_affect_only_themselves() {
    let relay = start_relay(|options| {
        options.limits.requests_per_subscriber = 3;
        options.limits.response_timeout = WAIT_TIMEOUT;
    })
    .await;
    let site = Site::start("site").await;
    let (client, other) = (publish(&relay, site.address).await, publish(&relay, site.address).await);
    let url = client.url();

    let mut unread = fetch(url, "/endless").await;
    let first = tokio::spawn(request("GET", url, "/hang").send());
    site.wait_for_open_requests(2).await;
    assert_eq!(fetch(url, "/").await.text().await.unwrap(), "site");
    // The previous request keeps its slot until its stream has closed.
    let hang_url = url.clone();
    let second = tokio::spawn(async move { while fetch(&hang_url, "/hang").await.status() == 503 {} });
    site.wait_for_open_requests(3).await;
    assert_error(fetch(url, "/").await, 503, "Overloaded", "3 requests").await;
    assert_eq!(fetch(other.url(), "/").await.status(), 200);
    assert!(unread.chunk().await.unwrap().is_some());

    // The requests of visitors who leave are cancelled.
    first.abort();
    second.abort();
    drop(unread);
    site.wait_for_open_requests(0).await;
    eventually_true("a free request slot", async || fetch(url, "/").await.status() == 200).await;
}

#[tokio::test]
async fn a_timeout_does_not_evict_the_subscriber() {
    let relay = start_relay(|options| options.limits.response_timeout = Duration::from_millis(300)).await;
    let client = publish(&relay, Site::start("site").await.address).await;
    let mut status = client.status();
    status.mark_unchanged();
    assert_error(fetch(client.url(), "/hang").await, 502, "RelayError", "did not respond within 300ms").await;
    eventually_true("a successful request", async || fetch(client.url(), "/").await.status() == 200).await;
    assert!(!status.has_changed().unwrap());
}

#[tokio::test]
async fn failures_of_the_published_server_reach_the_visitor() {
    let relay = start_relay(|_| {}).await;
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(ANY_PORT).unwrap();
    let client = publish(&relay, socket.local_addr().unwrap()).await;
    let url = client.url().clone();
    assert_error(fetch(&url, "/").await, 502, "RelayError", "cannot connect to the published port").await;

    let listener = socket.listen(8).unwrap();
    let answer = async |text: &str| {
        let accept = async {
            let (mut connection, _) = Acceptor::new(&listener, "the test server").accept().await;
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(connection.read_u8().await.unwrap());
            }
            connection.write_all(text.as_bytes()).await.unwrap();
            connection
        };
        bounded(async { tokio::join!(fetch(&url, "/"), accept) }).await
    };
    assert_error(answer("SSH-2.0-OpenSSH\r\n").await.0, 502, "RelayError", "no valid HTTP response").await;
    // An HTTP/1.0 body ends with its connection, which must differ from the loss of the subscriber.
    let (response, connection) = answer("HTTP/1.0 200 OK\r\n\r\nwhole").await;
    drop(connection);
    assert_eq!(response.text().await.unwrap(), "whole");
    let (response, connection) = answer("HTTP/1.0 200 OK\r\n\r\npart").await;
    connection.set_zero_linger().unwrap();
    drop(connection);
    assert!(!response.text().await.unwrap_err().is_timeout());
    let (response, mut connection) = answer("HTTP/1.0 200 OK\r\n\r\npart").await;
    drop(client);
    assert!(!response.text().await.unwrap_err().is_timeout());
    assert_eq!(bounded(connection.read_u8()).await.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
}

#[tokio::test]
async fn the_client_registers_again_after_a_restart_of_the_relay() {
    // No other test uses this address, so the port stays free while the relay is down.
    let localhost = Ipv4Addr::new(127, 31, 5, 1);
    let relay = start_relay(|options| options.listen.set_ip(localhost.into())).await;
    let mut options = client_options(relay.url(), Site::start("site").await.address);
    options.localhost = localhost.into();
    let client = Client::start(options);
    let host = bounded(client.registered()).await.authority();
    let address = relay.local_addr();
    relay.shutdown().await;
    disconnection(&client).await;

    let _relay = start_relay(|options| options.listen = address).await;
    bounded(client.registered()).await;
    let response = request("GET", client.url(), &format!("http://{address}/")).header("host", host).send().await;
    assert_eq!(response.unwrap().text().await.unwrap(), "site");
}

#[tokio::test]
async fn the_relay_limits_its_subscribers() {
    let [first_key, second_key] = [new_key(), SigningKey::generate(Curve::P256)];
    let relay = start_relay(|options| {
        options.allowed_keys = vec![first_key.public_key(), second_key.public_key()];
        options.limits.subscribers = 1;
    })
    .await;
    let options = client_options(relay.url(), Site::start("site").await.address);
    let start = |key| Client::start(ClientOptions { key, ..options.clone() });
    let first = start(first_key);
    bounded(first.registered()).await;
    assert!(disconnection(&start(new_key())).await.contains("--allow-key"));
    let second = start(second_key);
    assert!(disconnection(&second).await.contains("limit on subscribers"));
    drop(first);
    assert_eq!(fetch(bounded(second.registered()).await, "/").await.status(), 200);
}

#[tokio::test]
async fn tls_covers_the_relay_and_its_subdomains() {
    let directory = tempfile::tempdir().unwrap();
    let issued = rcgen::generate_simple_self_signed(["relay.localhost".into(), "*.relay.localhost".into()]).unwrap();
    let files = TlsFiles { certificate: directory.path().join("cert.pem"), key: directory.path().join("key.pem") };
    std::fs::write(&files.certificate, issued.cert.pem()).unwrap();
    let mut options = ServerOptions::new(ANY_PORT);
    options.tls = Some(files.clone());
    assert!(matches!(Server::start(options.clone()).await, Err(ServerError::PlainUrl)));
    options.url = Some("https://relay.localhost:0".parse().unwrap());
    assert!(Server::start(options.clone()).await.unwrap_err().to_string().contains("key.pem"));
    std::fs::write(&files.key, issued.signing_key.serialize_pem()).unwrap();
    let relay = Server::start(options).await.unwrap();

    let mut options = client_options(relay.url(), Site::start("site").await.address);
    assert!(disconnection(&Client::start(options.clone())).await.contains("certificate"));
    options.extra_roots.push(issued.cert.der().clone());
    let client = Client::start(options);
    let url = bounded(client.registered()).await;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(issued.cert.der().clone()).unwrap();
    let response = visitor_with_roots(url, roots).get(url.join("/inspect/a").unwrap()).send().await.unwrap();
    assert_eq!((url.scheme(), &json_body(response).await["headers"]["x-forwarded-proto"]), ("https", &json!("https")));
}
