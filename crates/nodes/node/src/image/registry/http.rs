//! Sends each request over a connection of its own, directly or through a proxy.

use std::io;

use async_trait::async_trait;
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderMap, Method, Request, header};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use oci::registry::{Proxy, Response, Transport, Url, common_authorities, tls_config};
use oci::{Error, ImageOptions};
use runtime::BoxError;
use rustls::RootCertStore;
use tokio::net::TcpStream;
use transport::tcp::Stream;
use transport::{http1, tls};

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
            .body(Empty::<bytes::Bytes>::new())?;
        request.headers_mut().extend(headers);
        Ok(http1::send(stream, request).await?)
    }

    async fn connect(&self, url: &Url) -> Result<Box<dyn Stream>, BoxError> {
        let stream = match self.options.proxy.as_ref().filter(|proxy| proxy.applies_to(url)) {
            Some(proxy) => self.connect_through_proxy(proxy, url).await?,
            None => self.dial(url).await?,
        };
        if !url.is_secure() {
            return Ok(stream);
        }
        let config = tls_config(self.roots.clone(), &self.options, url)?;
        Ok(Box::new(tls::connect(config, url.name(), stream).await?))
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
        let response = http1::send(stream, request.body(Empty::<bytes::Bytes>::new())?).await?;
        if !response.status().is_success() {
            return Err(format!("the proxy {} answered {}", proxy.address, response.status()).into());
        }
        Ok(Box::new(TokioIo::new(hyper::upgrade::on(response).await?)))
    }
}
