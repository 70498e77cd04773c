//! A mock webhook: an HTTPS server that responds with a test's handler and records the requests.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::Response;
use http_body_util::{BodyExt as _, Full};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;
use transport::tcp::Acceptor;

type Handler = dyn Fn(&Value) -> Value + Send + Sync;

/// A running webhook.
pub(crate) struct MockWebhook {
    url: String,
    ca_bundle: String,
    requests: Arc<Mutex<Vec<Value>>>,
    server: JoinHandle<()>,
}

impl Drop for MockWebhook {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl MockWebhook {
    /// Starts a webhook. `handler` maps the `request` of a review to its `response`.
    pub(crate) async fn start(handler: impl Fn(&Value) -> Value + Send + Sync + 'static) -> Self {
        let certified = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der()));
        let tls = transport::tls::server(vec![certified.cert.der().clone()], key).unwrap();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let url = format!("https://{}/hook", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let handler: Arc<Handler> = Arc::new(handler);
        let server = tokio::spawn(serve(listener, TlsAcceptor::from(Arc::new(tls)), handler, Arc::clone(&requests)));
        Self { url, ca_bundle: STANDARD.encode(certified.cert.pem()), requests, server }
    }

    /// Returns the webhook's `clientConfig`.
    pub(crate) fn client_config(&self) -> Value {
        json!({"url": self.url, "caBundle": self.ca_bundle})
    }

    /// Returns and clears the recorded requests.
    pub(crate) fn take_requests(&self) -> Vec<Value> {
        std::mem::take(&mut self.requests.lock())
    }
}

#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
async fn serve(listener: TcpListener, tls: TlsAcceptor, handler: Arc<Handler>, requests: Arc<Mutex<Vec<Value>>>) {
    loop {
        let (stream, _) = Acceptor::new(&listener, "the test server").accept().await;
        let (tls, handler, requests) = (tls.clone(), Arc::clone(&handler), Arc::clone(&requests));
        tokio::spawn(async move {
            // The handshake fails if the client does not trust the certificate.
            let Ok(stream) = tls.accept(stream).await else { return };
            let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
                let (handler, requests) = (Arc::clone(&handler), Arc::clone(&requests));
                async move {
                    let body = request.into_body().collect().await.unwrap().to_bytes();
                    let review: Value = serde_json::from_slice(&body).unwrap();
                    let mut response = handler(&review["request"]);
                    response["uid"] = review["request"]["uid"].clone();
                    let reply =
                        json!({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response});
                    requests.lock().push(review["request"].clone());
                    Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(reply.to_string()))))
                }
            });
            let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service).await;
        });
    }
}
