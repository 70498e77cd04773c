//! A client that keeps one connection open, and sends a request again only if the server cannot have received it.

use anyhow::{Context, Result, bail, ensure};
use e2e::gateway::{block_on, string};
use e2e::ingress::Site;
use e2e::{Kubectl, WAIT_TIMEOUT};
use http::{Method, Request, Response, Uri, Version, header};
use http_body_util::{BodyExt as _, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::Value;
use std::error::Error as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use tokio::net::TcpStream;
use transport::tcp::Stream;
use transport::{roots, tls};

/// The number of connections that may refuse one request.
const MAX_ATTEMPTS: usize = 3;

/// A server on the loopback address.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) address: SocketAddr,
    host: String,
    /// The start of every path.
    prefix: String,
    tls: Option<Arc<rustls::ClientConfig>>,
}

impl Target {
    pub(crate) fn plain(site: &Site) -> Self {
        let address = (Ipv4Addr::LOCALHOST, site.port).into();
        Self { address, host: site.host.clone(), prefix: String::new(), tls: None }
    }

    /// The API that a kubectl uses, with its client certificate.
    pub(crate) fn api(kubectl: &Kubectl) -> Result<Self> {
        let config: Value = serde_json::from_str(&kubectl.output(&["config", "view", "--raw", "-o", "json"])?)?;
        let (cluster, user) = (&config["clusters"][0]["cluster"], &config["users"][0]["user"]);
        let decode = |value: &Value| anyhow::Ok(data_encoding::BASE64.decode(string(value)?.as_bytes())?);
        let roots =
            roots::from_pem(&decode(&cluster["certificate-authority-data"])?).map_err(anyhow::Error::from_boxed)?;
        let (certificate, key) = (decode(&user["client-certificate-data"])?, decode(&user["client-key-data"])?);
        let url: Uri = string(&cluster["server"])?.parse()?;
        let host = url.authority().context("the server's URL has no host")?.to_string();
        Ok(Self {
            address: host.parse()?,
            host,
            prefix: url.path().trim_end_matches('/').to_owned(),
            tls: Some(Arc::new(
                tls::client_with_certificate(roots, &certificate, &key).map_err(anyhow::Error::from_boxed)?,
            )),
        })
    }

    pub(crate) fn client(&self, version: Version) -> Client {
        Client { target: self.clone(), version, sender: None }
    }
}

enum Sender {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

pub(crate) struct Client {
    target: Target,
    version: Version,
    sender: Option<Sender>,
}

impl Client {
    /// Returns the body of a successful response. Any other status, and an incomplete body, is an error.
    pub(crate) fn send(&mut self, method: Method, path: &str, body: &str) -> Result<String> {
        let exchange = async {
            let response = self.send_request(method, path, body).await?;
            let (status, body) = (response.status(), response.into_body().collect().await?.to_bytes());
            let text = String::from_utf8_lossy(&body).into_owned();
            ensure!(status.is_success(), "{path}: status {status}: {text}");
            Ok(text)
        };
        block_on(async { tokio::time::timeout(WAIT_TIMEOUT, exchange).await? })
    }

    pub(crate) fn get(&mut self, path: &str) -> Result<String> {
        self.send(Method::GET, path, "")
    }

    async fn send_request(&mut self, method: Method, path: &str, body: &str) -> Result<Response<Incoming>> {
        for _ in 0..MAX_ATTEMPTS {
            let mut sender = match self.sender.take() {
                Some(sender) => sender,
                None => self.connect().await?,
            };
            let request = self.request(method.clone(), path, body)?;
            let result = match &mut sender {
                Sender::Http1(sender) => match sender.ready().await {
                    Ok(()) => sender.try_send_request(request).await,
                    Err(_) => continue,
                },
                Sender::Http2(sender) => sender.try_send_request(request).await,
            };
            match result {
                Ok(response) => {
                    let is_last = transport::proxy::has_token(response.headers(), &header::CONNECTION, "close");
                    self.sender = (!is_last).then_some(sender);
                    return Ok(response);
                }
                Err(mut failure) => {
                    let is_unsent = failure.take_message().is_some();
                    let error = failure.into_error();
                    if !is_unsent && !is_refused_by_goaway(&error) {
                        return Err(error.into());
                    }
                }
            }
        }
        bail!("{path}: {MAX_ATTEMPTS} connections closed before the request was sent")
    }

    fn request(&self, method: Method, path: &str, body: &str) -> Result<Request<Full<Bytes>>> {
        let Target { host, prefix, tls, .. } = &self.target;
        let request = Request::builder().method(method).version(self.version);
        let request = if self.version == Version::HTTP_2 {
            request.uri(format!("{}://{host}{prefix}{path}", if tls.is_some() { "https" } else { "http" }))
        } else {
            request.uri(format!("{prefix}{path}")).header(header::HOST, host)
        };
        Ok(request.header(header::CONTENT_TYPE, "application/json").body(body.to_owned().into())?)
    }

    async fn connect(&self) -> Result<Sender> {
        let (socket, is_http2) = (TcpStream::connect(self.target.address).await?, self.version == Version::HTTP_2);
        socket.set_nodelay(true)?;
        let stream: Box<dyn Stream> = match &self.target.tls {
            Some(config) => {
                let mut config = rustls::ClientConfig::clone(config);
                config.alpn_protocols = vec![if is_http2 { b"h2".to_vec() } else { b"http/1.1".to_vec() }];
                Box::new(tls::connect(config, "127.0.0.1", socket).await.map_err(anyhow::Error::from_boxed)?)
            }
            None => Box::new(socket),
        };
        if !is_http2 {
            return Ok(Sender::Http1(transport::http1::handshake(stream).await?));
        }
        let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        runtime::spawn(connection);
        Ok(Sender::Http2(sender))
    }
}

/// Whether the server has declared that it did not process the request (RFC 9113, section 8.7).
fn is_refused_by_goaway(error: &hyper::Error) -> bool {
    let cause = error.source().and_then(|source| source.downcast_ref::<h2::Error>());
    cause.is_some_and(|cause| cause.is_go_away() && cause.is_remote() && cause.reason() == Some(h2::Reason::NO_ERROR))
}
