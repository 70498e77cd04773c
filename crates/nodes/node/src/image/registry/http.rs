//! Sends each request over a connection of its own, directly or through a proxy.

use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderMap, Method, Request, header};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use oci::registry::{Proxy, Response, Transport, Url, common_authorities, tls_config};
use oci::{Error, ImageOptions};
use runtime::BoxError;
use rustls::RootCertStore;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::resolver::resolve;

/// The node's [`Transport`].
pub(crate) struct HttpTransport {
    roots: RootCertStore,
    pub(crate) options: ImageOptions,
}

#[async_trait]
impl Transport for HttpTransport {
    async fn send(&self, method: Method, url: &Url, headers: HeaderMap) -> Result<Response, Error> {
        let response = self.request(method, url, headers).await.map_err(|error| url.connection_error(error))?;
        Ok(response.map(|body| TryStreamExt::map_err(body.into_data_stream(), io::Error::other).boxed()))
    }
}

impl HttpTransport {
    pub(crate) fn new(options: ImageOptions) -> Result<Self, Error> {
        Ok(Self { roots: common_authorities(&options)?, options })
    }

    async fn request(
        &self,
        method: Method,
        url: &Url,
        headers: HeaderMap,
    ) -> Result<http::Response<Incoming>, BoxError> {
        let stream = tokio::time::timeout(self.options.connect_timeout, self.connect(url)).await;
        let stream = stream.map_err(|_| "timed out")??;
        let mut request = Request::builder()
            .method(method)
            .uri(url.uri().path_and_query().map_or("/", |target| target.as_str()))
            .header(header::HOST, url.host())
            .header(header::USER_AGENT, "socialweb-node")
            .body(Empty::new())?;
        request.headers_mut().extend(headers);
        Ok(send_over(stream, request).await?)
    }

    async fn connect(&self, url: &Url) -> Result<Box<dyn Stream>, BoxError> {
        let stream = match self.options.proxy.as_ref().filter(|proxy| proxy.applies_to(url)) {
            Some(proxy) => self.connect_through_proxy(proxy, url).await?,
            None => self.dial(url).await?,
        };
        if !url.is_secure() {
            return Ok(stream);
        }
        let tls = TlsConnector::from(std::sync::Arc::new(tls_config(self.roots.clone(), &self.options, url)?));
        Ok(Box::new(tls.connect(ServerName::try_from(url.name().to_owned())?, stream).await?))
    }

    async fn dial(&self, url: &Url) -> io::Result<Box<dyn Stream>> {
        let addresses = match self.options.registry_addresses.get(url.host()) {
            Some(address) => vec![*address],
            None => resolve(url.name(), url.port(), &self.options.name_servers).await?,
        };
        let stream = TcpStream::connect(addresses.as_slice()).await?;
        stream.set_nodelay(true)?;
        Ok(Box::new(stream))
    }

    async fn connect_through_proxy(&self, proxy: &Proxy, url: &Url) -> Result<Box<dyn Stream>, BoxError> {
        let stream = self.dial(&Url::parse(&format!("http://{}", proxy.address))?).await?;
        let target = format!("{}:{}", url.uri().host().unwrap_or_default(), url.port());
        let mut request = Request::connect(&target).header(header::HOST, &target);
        if let Some(authorization) = &proxy.authorization {
            request = request.header(header::PROXY_AUTHORIZATION, authorization);
        }
        let response = send_over(stream, request.body(Empty::new())?).await?;
        if !response.status().is_success() {
            return Err(format!("the proxy {} answered {}", proxy.address, response.status()).into());
        }
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)))
    }
}

async fn send_over(stream: Box<dyn Stream>, request: Request<Empty<Bytes>>) -> hyper::Result<http::Response<Incoming>> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The task ends when the response's body is read or dropped.
    runtime::spawn(async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(%error, "connection to a registry ended");
        }
    });
    sender.send_request(request).await
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}
