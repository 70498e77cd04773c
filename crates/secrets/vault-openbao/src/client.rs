//! An HTTP client for one OpenBao server. It adds limits, and logs in when it needs a token.

mod session;

pub(crate) use session::read_credential;

use crate::kv::RecentWrites;
use crate::options::is_api_path;
use crate::{Error, Login, RemoteOptions};
use reqwest::Method;
use reqwest::header::HeaderValue;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};
use transport::{http_client, roots, tls};
use url::Url;
use zeroize::Zeroizing;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Limits a whole call, including its time in the queue and a login.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_CONCURRENT_CALLS: usize = 32;

/// A token, as the value of its header. Each login creates another `Arc`, even for the same token.
type Token = Arc<HeaderValue>;

/// The body of a successful response.
pub(crate) struct Response(Zeroizing<Vec<u8>>);

impl Response {
    /// Parses the whole body.
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Result<T, Error> {
        // The parser's message could quote a secret.
        serde_json::from_slice(&self.0).map_err(|_| Error::unexpected_response(200))
    }

    /// Parses the field `data`, in which most paths return their result.
    pub(crate) fn data<T: DeserializeOwned>(&self) -> Result<T, Error> {
        #[derive(Deserialize)]
        struct Envelope<T> {
            data: Option<T>,
        }
        self.parse::<Envelope<T>>()?.data.ok_or_else(|| Error::unexpected_response(200))
    }
}

pub(crate) struct Client {
    url: Url,
    http: reqwest::Client,
    login: Login,
    session: Mutex<session::Session>,
    permits: Semaphore,
    pub(crate) recent_writes: RecentWrites,
}

impl Client {
    /// Validates the options. Sends no request.
    pub(crate) fn new(options: &RemoteOptions) -> Result<Self, Error> {
        let url = options.url()?;
        if let Login::AppRole { mount, .. } | Login::Jwt { mount, .. } = &options.login
            && !is_api_path(mount)
        {
            return Err(Error::Invalid(format!("{mount:?} is not a valid path of an auth method, such as `approle`")));
        }
        let http = http_client::builder(tls::client(trusted_roots(options.ca_file.as_deref())?))
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(REQUEST_TIMEOUT)
            .build()
            .expect("the client configuration is valid");
        let permits = Semaphore::new(MAX_CONCURRENT_CALLS);
        let (login, recent_writes) = (options.login.clone(), RecentWrites::default());
        Ok(Self { url, http, login, session: Mutex::default(), permits, recent_writes })
    }

    /// Returns the `data` of any path.
    pub(crate) async fn read(&self, path: &str) -> Result<Value, Error> {
        self.call(Method::GET, path, None).await?.data()
    }

    /// Returns the names directly below `path`.
    pub(crate) async fn list(&self, path: &str) -> Result<Vec<String>, Error> {
        #[derive(Deserialize)]
        struct Listing {
            keys: Vec<String>,
        }
        let method = Method::from_bytes(b"LIST").expect("the name is a valid method");
        Ok(self.call(method, path, None).await?.data::<Listing>()?.keys)
    }

    pub(crate) async fn write(&self, path: &str, body: &Value) -> Result<Response, Error> {
        self.call(Method::POST, path, Some(body)).await
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<(), Error> {
        self.call(Method::DELETE, path, None).await.map(drop)
    }

    /// Returns the response of `sys/seal-status`, which needs no token.
    pub(crate) async fn seal_status(&self) -> Result<Value, Error> {
        self.send(None, Method::GET, "sys/seal-status", None).await?.parse()
    }

    /// Writes to a path that needs no token, such as that of a login.
    pub(crate) async fn write_anonymously(&self, path: &str, body: &Value) -> Result<Response, Error> {
        self.send(None, Method::POST, path, Some(body)).await
    }

    /// Sends an authenticated request. If the token has expired, logs in and sends it once more.
    pub(crate) async fn call(&self, method: Method, path: &str, body: Option<&Value>) -> Result<Response, Error> {
        let call = async {
            let _permit = self.permits.acquire().await;
            let token = self.token().await?;
            match self.send(Some(&token), method.clone(), path, body).await {
                Err(error) if error.has_status(403) && self.discard_if_expired(&token).await? => {
                    self.send(Some(&self.token().await?), method, path, body).await
                }
                result => result,
            }
        };
        let timed_out = |_| Error::Unreachable(format!("no response within {CALL_TIMEOUT:?}"));
        tokio::time::timeout(CALL_TIMEOUT, Box::pin(call)).await.map_err(timed_out)?
    }

    async fn send(
        &self,
        token: Option<&Token>,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response, Error> {
        let mut url = self.url.clone();
        url.path_segments_mut().expect("the address is an HTTP origin").push("v1").extend(path.split('/'));
        // An OpenBao agent or proxy may require this header.
        let mut request = self.http.request(method, url).header("X-Vault-Request", "true");
        if let Some(token) = token {
            request = request.header("X-Vault-Token", &**token);
        }
        if let Some(body) = body {
            request = request.body(body.to_string());
        }
        let response = request.send().await.map_err(|error| Error::from_transport(&error))?;
        let status = response.status();
        let body = response.bytes().await.map_err(|error| Error::from_transport(&error))?;
        if !status.is_success() {
            return Err(Error::from_response(status.as_u16(), &body));
        }
        Ok(Response(Zeroizing::new(body.into())))
    }
}

fn trusted_roots(ca_file: Option<&Path>) -> Result<rustls::RootCertStore, Error> {
    let Some(path) = ca_file else { return Ok(roots::host()) };
    let pem = std::fs::read(path).map_err(Error::io("read", path))?;
    let roots = roots::from_certificates(CertificateDer::pem_slice_iter(&pem).map_while(Result::ok));
    if roots.is_empty() {
        return Err(Error::Invalid(format!("{} contains no certificate in PEM format", path.display())));
    }
    Ok(roots)
}
