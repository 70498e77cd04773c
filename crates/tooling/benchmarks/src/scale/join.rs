//! Starts a simulated node for each request of `serve --test-simulated-nodes`. As the agent does, the node exchanges its
//! join token for a certificate, and keeps a tunnel open.

use super::node::{Reporter, SimulatedNode, retry};
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use controller_runtime::{Client, HttpOptions, HttpTransport};
use http::{StatusCode, header};
use http_body_util::{Empty, Full};
use hyper_util::rt::TokioExecutor;
use node_api::{BootConfig, JoinRequest, JoinResponse, JoinSecret, tunnel, tunnel_path};
use std::convert::Infallible;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use transport::{http1, roots, tls};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// All nodes connect from one address, whose unauthenticated connections the server limits.
const CONCURRENT_JOINS: usize = 16;

/// Reads and deletes the files in `requests`. `server` replaces the address that a VM would use. It returns only on
/// failure.
pub(super) async fn serve_requests(requests: PathBuf, server: String, reporter: Reporter) -> Result<Infallible> {
    fs::create_dir_all(&requests)?;
    let (mut nodes, joins) = (JoinSet::new(), Arc::new(Semaphore::new(CONCURRENT_JOINS)));
    loop {
        for entry in fs::read_dir(&requests)? {
            let path = entry?.path();
            let (config, secret): (BootConfig, JoinSecret) = serde_json::from_slice(&fs::read(&path)?)?;
            fs::remove_file(&path)?;
            let config = BootConfig { server: server.clone(), ..config };
            nodes.spawn(Box::pin(run_node(config, secret, joins.clone(), reporter.clone())));
        }
        tokio::select! {
            Some(ended) = nodes.join_next() => return ended?,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

async fn run_node(
    config: BootConfig,
    secret: JoinSecret,
    joins: Arc<Semaphore>,
    reporter: Reporter,
) -> Result<Infallible> {
    let permit = joins.acquire().await?;
    let name = config.node_name.clone();
    let credential = join(&config, secret).await.with_context(|| format!("node {name} cannot join"))?;
    let tunnel = open_tunnel(&config, &credential).await.with_context(|| format!("node {name} has no tunnel"))?;
    drop(permit);

    let mut options = HttpOptions::new(&config.server, &config.certificate_authority);
    options.client_certificate = Some(credential);
    let client = Client::new(Arc::new(HttpTransport::new(options)?), config.cluster);
    let node = SimulatedNode { client, name: name.clone(), labels: config.labels, pod_cidr: config.pod_cidr, reporter };
    let respond = hyper::service::service_fn(|_| {
        std::future::ready(Ok::<_, Infallible>(http::Response::new(Full::new(Bytes::from_static(b"ok")))))
    });
    let tunnel_server =
        hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(tunnel, respond);
    tokio::select! {
        result = node.run() => result,
        result = tunnel_server => bail!("the tunnel of node {name} has ended: {result:?}"),
    }
}

/// Returns the node's certificate and key, in PEM format.
async fn join(config: &BootConfig, secret: JoinSecret) -> Result<(String, String)> {
    let key = rcgen::KeyPair::generate()?;
    let certificate_request = rcgen::CertificateParams::default().serialize_request(&key)?.pem()?;
    let mut options = HttpOptions::new(&config.server, &config.certificate_authority);
    options.token = Some(secret.token);
    let client = Client::of_credential(Arc::new(HttpTransport::new(options)?));
    let (path, request) =
        (node_api::join_path(&config.cluster, &config.node_name), JoinRequest { certificate_request });
    let response: JoinResponse = retry(|| client.post_json(&path, &request)).await?;
    Ok((response.certificate, key.serialize_pem()))
}

async fn open_tunnel(config: &BootConfig, (certificate, key): &(String, String)) -> Result<hyper::upgrade::Upgraded> {
    let uri: http::Uri = config.server.parse()?;
    let authority = uri.authority().context("the server's URL has no host")?;
    let roots = roots::from_pem(config.certificate_authority.as_bytes()).map_err(anyhow::Error::from_boxed)?;
    let tls = tls::client_with_certificate(roots, certificate.as_bytes(), key.as_bytes());
    let stream = TcpStream::connect(authority.as_str()).await?;
    let stream = tls::connect(tls.map_err(anyhow::Error::from_boxed)?, authority.host(), stream).await;
    let stream = stream.map_err(anyhow::Error::from_boxed)?;
    let request = http::Request::get(tunnel_path(&config.cluster, &config.node_name))
        .header(header::HOST, authority.as_str())
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, tunnel::PROTOCOL)
        .body(Empty::<Bytes>::new())?;
    let response = http1::send(stream, request).await?;
    ensure!(response.status() == StatusCode::SWITCHING_PROTOCOLS, "the server responded with {}", response.status());
    Ok(hyper::upgrade::on(response).await?)
}
