//! Tests on loopback with real HTTP and WebSocket peers. This file has the published site and the visitors.

mod foreign_relay;
mod foreign_subscriber;
mod hosted;
mod streams;

use crate::{Client, ClientOptions, RelayUrl, Server, ServerOptions};
use atproto::{Curve, SigningKey, Url};
use axum::Router;
use axum::body::Body;
use axum::extract::ws::{self, WebSocketUpgrade};
use axum::extract::{Request, State};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use axum::routing::{any, get};
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use test_support::{WAIT_TIMEOUT, eventually_true};
use tokio::net::{TcpListener, TcpStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

type Socket = WebSocketStream<TcpStream>;

async fn bounded<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_TIMEOUT, future).await.expect("timed out")
}

fn new_key() -> SigningKey {
    SigningKey::generate(Curve::K256)
}

async fn start_relay(configure: impl FnOnce(&mut ServerOptions)) -> Server {
    let mut options = ServerOptions::new(ANY_PORT);
    configure(&mut options);
    Server::start(options).await.unwrap()
}

fn client_options(relay: &RelayUrl, target: SocketAddr) -> ClientOptions {
    let mut options = ClientOptions::new(relay.clone(), new_key(), target);
    (options.backoff.initial, options.backoff.max) = (Duration::from_millis(10), Duration::from_millis(200));
    options
}

async fn publish(relay: &Server, target: SocketAddr) -> Client {
    let client = Client::start(client_options(relay.url(), target));
    bounded(client.registered()).await;
    assert!(client.has_streams());
    client
}

#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
async fn serve(router: Router) -> SocketAddr {
    let listener = TcpListener::bind(ANY_PORT).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async { axum::serve(listener, router).await });
    address
}

/// A web site, and the number of its `/hang` and `/endless` requests in progress.
struct Site {
    address: SocketAddr,
    open_requests: Arc<AtomicUsize>,
}

/// Counts a request until it is dropped.
struct OpenRequest(Arc<AtomicUsize>);

impl OpenRequest {
    fn new(count: Arc<AtomicUsize>) -> Self {
        count.fetch_add(1, Ordering::SeqCst);
        Self(count)
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Site {
    async fn start(name: &'static str) -> Self {
        let open_requests = Arc::new(AtomicUsize::new(0));
        let cookies = AppendHeaders([("set-cookie", "a=1; Domain=localhost; HttpOnly"), ("set-cookie", "b=2")]);
        let router = Router::new()
            .route("/", get(move || async move { name }))
            .route("/echo", any(|request: Request| async { Body::new(request.into_body()) }))
            .route("/inspect/{*rest}", any(inspect))
            .route("/login", get(move || async move { (cookies, Redirect::to("/?from=login")) }))
            .route("/binary", get(|| async { &[0xff_u8, 0] }))
            .route("/hang", get(hang))
            .route("/endless", get(endless))
            .route("/socket", any(echo_messages))
            .route("/xrpc/com.example.echo", any(echo_messages))
            .with_state(open_requests.clone());
        Self { address: serve(router).await, open_requests }
    }

    async fn wait_for_open_requests(&self, count: usize) {
        eventually_true("the number of open requests", async || self.open_requests.load(Ordering::SeqCst) == count)
            .await;
    }
}

async fn inspect(request: Request) -> axum::Json<Value> {
    let (head, body) = request.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    axum::Json(json!({
        "method": head.method.as_str(), "uri": head.uri.to_string(), "headers": crate::headers::to_frame(&head.headers),
        "body": String::from_utf8_lossy(&body),
    }))
}

async fn hang(State(count): State<Arc<AtomicUsize>>) {
    let _request = OpenRequest::new(count);
    std::future::pending().await
}

async fn endless(State(count): State<Arc<AtomicUsize>>) -> Body {
    let request = OpenRequest::new(count);
    Body::from_stream(stream::repeat_with(move || {
        let _ = &request;
        Ok::<_, Infallible>(Bytes::from_static(&[b'x'; 16 << 10]))
    }))
}

/// Returns each message, and closes with code 4321 when it receives `bye`.
async fn echo_messages(upgrade: WebSocketUpgrade) -> Response {
    let serve = |mut socket: ws::WebSocket| async move {
        while let Some(Ok(message)) = socket.recv().await {
            let reply = match message {
                message if message.clone().into_data() == "bye" => {
                    ws::Message::Close(Some(ws::CloseFrame { code: 4321, reason: "done".into() }))
                }
                message @ (ws::Message::Text(_) | ws::Message::Binary(_)) => message,
                _ => continue,
            };
            let _ = socket.send(reply).await;
        }
    };
    upgrade.protocols(["chat"]).on_upgrade(serve).into_response()
}

/// Returns an HTTP client that reaches the host of `url` on loopback, and trusts only `roots`.
fn visitor_with_roots(url: &Url, roots: rustls::RootCertStore) -> reqwest::Client {
    let builder = transport::http_client::builder(transport::tls::client(roots)).timeout(WAIT_TIMEOUT);
    builder.resolve(url.domain().unwrap(), ANY_PORT).build().unwrap()
}

fn request(method: &str, url: &Url, path: &str) -> reqwest::RequestBuilder {
    visitor_with_roots(url, rustls::RootCertStore::empty()).request(method.parse().unwrap(), url.join(path).unwrap())
}

async fn fetch(url: &Url, path: &str) -> reqwest::Response {
    request("GET", url, path).send().await.unwrap()
}

async fn json_body(response: reqwest::Response) -> Value {
    serde_json::from_slice(&response.bytes().await.unwrap()).unwrap()
}

/// Checks that the relay itself has answered, with this status and a message that contains `text`.
async fn assert_error(response: reqwest::Response, status: u16, name: &str, text: &str) {
    assert_eq!(response.status(), status);
    assert_eq!(response.headers()["x-ingress-relay-error"], name);
    let body = json_body(response).await;
    assert!(body["error"] == name && body["message"].as_str().unwrap().contains(text), "{body}");
}

fn websocket_request(url: &Url, path: &str) -> http::Request<()> {
    format!("ws://{}{path}", url.authority()).into_client_request().unwrap()
}

async fn connect(url: &Url) -> TcpStream {
    TcpStream::connect((Ipv4Addr::LOCALHOST, url.port().unwrap())).await.unwrap()
}

async fn open_websocket(url: &Url, path: &str) -> Socket {
    bounded(tokio_tungstenite::client_async(websocket_request(url, path), connect(url).await)).await.unwrap().0
}

async fn next_message(socket: &mut Socket) -> Message {
    bounded(socket.next()).await.unwrap().unwrap()
}

/// Skips other messages, and returns the code and reason of the close message.
async fn close_of(socket: &mut Socket) -> (u16, String) {
    loop {
        if let Message::Close(Some(close)) = next_message(socket).await {
            return (close.code.into(), close.reason.to_string());
        }
    }
}

/// Returns a frame of the base protocol, spelled independently of the `Frame` type.
fn frame(kind: &str, mut fields: Value) -> Message {
    fields["$type"] = format!("com.fedproxy.temp.xrpc.subscribe#{kind}").into();
    Message::text(fields.to_string())
}

/// Returns the next frame other than a keepalive request, and checks its kind.
async fn next_frame(socket: &mut Socket, kind: &str) -> Value {
    loop {
        let frame: Value = serde_json::from_str(next_message(socket).await.to_text().unwrap()).unwrap();
        if frame["path"] != "/xrpc/com.publicdomainrelay.temp.keepalive.ping" {
            assert_eq!(frame["$type"], format!("com.fedproxy.temp.xrpc.subscribe#{kind}"), "{frame}");
            return frame;
        }
    }
}
