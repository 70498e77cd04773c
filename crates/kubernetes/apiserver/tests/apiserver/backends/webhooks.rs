//! Connections to an admission webhook in a Pod.

use super::fixture::{self, listen};
use crate::support::{post, send};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::{Value, json};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use transport::tcp::Acceptor;
use transport::tls;

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

#[derive(Default)]
struct Webhook {
    connection_count: AtomicUsize,
    /// Makes the webhook close the connection of the next call without a response.
    drops_next_call: AtomicBool,
}

impl Webhook {
    async fn allow(self: Arc<Self>, request: Request<Incoming>) -> io::Result<Response<Full<Bytes>>> {
        let mut review: Value = serde_json::from_slice(&request.into_body().collect().await.unwrap().to_bytes())?;
        if self.drops_next_call.swap(false, Ordering::Relaxed) {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        review["response"] = json!({"uid": review["request"]["uid"], "allowed": true});
        Ok(Response::new(Full::from(review.to_string())))
    }
}

fn self_signed() -> rcgen::CertifiedKey<rcgen::KeyPair> {
    rcgen::generate_simple_self_signed(["web.default.svc".to_owned()]).unwrap()
}

/// Serves a webhook, and returns its port and its CA bundle.
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
async fn start_webhook(webhook: Arc<Webhook>) -> (u16, String) {
    let rcgen::CertifiedKey { cert, signing_key } = self_signed();
    let key = PrivatePkcs8KeyDer::from(signing_key.serialize_der()).into();
    let config = tls::server_builder().with_no_client_auth().with_single_cert(vec![cert.der().clone()], key).unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let (listener, port) = listen().await;
    tokio::spawn(async move {
        loop {
            let (connection, _) = Acceptor::new(&listener, "the test server").accept().await;
            webhook.connection_count.fetch_add(1, Ordering::Relaxed);
            let (acceptor, webhook) = (acceptor.clone(), Arc::clone(&webhook));
            tokio::spawn(async move {
                let Ok(tls) = acceptor.accept(connection).await else { return };
                let service = service_fn(move |request| Arc::clone(&webhook).allow(request));
                let _ = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(tls), service).await;
            });
        }
    });
    (port, cert.pem())
}

fn configuration(ca_bundle: &str) -> Value {
    json!({"metadata": {"name": "check"}, "webhooks": [{
        "name": "check.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "default", "name": "web"}, "caBundle": STANDARD.encode(ca_bundle)},
        "rules": [{"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"]}],
    }]})
}

#[tokio::test]
async fn connections_are_reused_within_one_cluster_and_ca_bundle() {
    let (env, webhook) = (fixture::start().await, Arc::<Webhook>::default());
    let (port, ca_bundle) = start_webhook(Arc::clone(&webhook)).await;
    let config_map = || json!({"metadata": {"generateName": "x"}});
    for (cluster, expected_connections) in [("a", 1), ("b", 2)] {
        env.create_cluster(cluster).await;
        let admin = env.admin(cluster).await;
        fixture::create_objects(&admin, port).await;
        fixture::start_node(&env, cluster).await;
        assert_eq!(post(&admin, CONFIGURATIONS, configuration(&ca_bundle)).await.status, 201);
        for _ in 0..5 {
            let response = post(&admin, CONFIG_MAPS, config_map()).await;
            assert_eq!(response.status, 201, "{}", response.text());
        }
        assert_eq!(webhook.connection_count.load(Ordering::Relaxed), expected_connections);
    }

    let admin = env.admin("a").await;
    webhook.drops_next_call.store(true, Ordering::Relaxed);
    assert_eq!(post(&admin, CONFIG_MAPS, config_map()).await.status, 201, "the call is repeated");
    assert_eq!(webhook.connection_count.load(Ordering::Relaxed), 3);

    let distrust = configuration(&self_signed().cert.pem());
    assert_eq!(send(&admin, "PATCH", &format!("{CONFIGURATIONS}/check"), distrust).await.status, 200);
    let refused = post(&admin, CONFIG_MAPS, config_map()).await.text();
    assert!(refused.contains("tls: failed to verify certificate"), "{refused}");
}
