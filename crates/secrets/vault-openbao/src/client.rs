//! An HTTP client for one OpenBao server, built on `vaultrs`. It adds limits, and logs in when it needs a token.

mod session;

pub(crate) use session::read_credential;

use crate::kv::RecentWrites;
use crate::options::is_api_path;
use crate::{Error, Login, RemoteOptions};
use rustify::enums::{RequestMethod, RequestType, ResponseType};
use rustify::errors::ClientError as HttpError;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::Value;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};
use tracing::Dispatch;
use tracing::instrument::WithSubscriber as _;
use transport::{http_client, roots, tls};
use url::Url;
use vaultrs::api::EndpointMiddleware;
use vaultrs::client::{VaultClient, VaultClientSettings};
use vaultrs::error::ClientError;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Limits a whole call, including its time in the queue and a login.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_CONCURRENT_CALLS: usize = 32;

/// A `vaultrs` client with a fixed token.
pub(crate) type Api = Arc<VaultClient>;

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

    /// Returns a client that sends `token`, or no token if it is empty. The `vaultrs` constructor is not used, because
    /// it reads `VAULT_SKIP_VERIFY` and other environment variables.
    pub(crate) fn api(&self, token: &str) -> Api {
        Arc::new(VaultClient {
            http: rustify::clients::reqwest::Client::new(self.url.as_str(), self.http.clone()),
            middle: EndpointMiddleware { token: token.to_owned(), version: "v1".into(), wrap: None, namespace: None },
            settings: VaultClientSettings {
                address: self.url.clone(),
                ca_certs: Vec::new(),
                identity: None,
                timeout: None,
                token: String::new(),
                verify: true,
                version: 1,
                wrapping: false,
                namespace: None,
                proxy: None,
            },
        })
    }

    /// Runs an authenticated `vaultrs` operation. If the token has expired, logs in and runs it once more.
    pub(crate) async fn call<T, F>(&self, operation: impl Fn(Api) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        let call = async {
            let _permit = self.permits.acquire().await;
            let api = self.authenticated().await?;
            match send(operation(api.clone())).await {
                Err(error) if error.has_status(403) && self.discard_if_expired(&api).await? => {
                    send(operation(self.authenticated().await?)).await
                }
                result => result,
            }
        };
        let timed_out = |_| Error::Unreachable(format!("no response within {CALL_TIMEOUT:?}"));
        tokio::time::timeout(CALL_TIMEOUT, call).await.map_err(timed_out)?
    }

    /// Returns the response of `sys/seal-status`, which needs no token.
    pub(crate) async fn seal_status(&self) -> Result<Value, Error> {
        let request = Request { method: RequestMethod::GET, path: "sys/seal-status", body: None };
        send(vaultrs::api::exec_with_no_result(&*self.api(""), request)).await
    }

    /// Returns the `data` of any path.
    pub(crate) async fn read(&self, path: &str) -> Result<Value, Error> {
        self.query(RequestMethod::GET, path, None).await
    }

    /// Sends a request to any path, and returns the `data` of the response.
    pub(crate) async fn query(&self, method: RequestMethod, path: &str, body: Option<&Value>) -> Result<Value, Error> {
        self.call(|api| {
            let request = Request { method: method.clone(), path, body };
            async move { vaultrs::api::exec_with_result(&*api, request).await }
        })
        .await
    }

    pub(crate) async fn write(&self, path: &str, body: &Value) -> Result<(), Error> {
        self.execute(RequestMethod::POST, path, Some(body)).await
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<(), Error> {
        self.execute(RequestMethod::DELETE, path, None).await
    }

    async fn execute(&self, method: RequestMethod, path: &str, body: Option<&Value>) -> Result<(), Error> {
        self.call(|api| {
            let request = Request { method: method.clone(), path, body };
            async move { vaultrs::api::exec_with_empty(&*api, request).await }
        })
        .await
    }
}

/// Runs a `vaultrs` operation without its logging, which reports every missing secret as an error.
pub(crate) async fn send<T>(operation: impl Future<Output = Result<T, ClientError>>) -> Result<T, Error> {
    Box::pin(operation).with_subscriber(Dispatch::none()).await.map_err(Error::from_client)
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

/// A request to a path for which `vaultrs` has no function, such as one that the operator declares.
struct Request<'a> {
    method: RequestMethod,
    path: &'a str,
    body: Option<&'a Value>,
}

impl rustify::endpoint::Endpoint for Request<'_> {
    type Response = Value;
    const REQUEST_BODY_TYPE: RequestType = RequestType::JSON;
    const RESPONSE_BODY_TYPE: ResponseType = ResponseType::JSON;

    fn path(&self) -> String {
        self.path.to_owned()
    }

    fn method(&self) -> RequestMethod {
        self.method.clone()
    }

    fn body(&self) -> Result<Option<Vec<u8>>, HttpError> {
        Ok(self.body.map(|body| body.to_string().into_bytes()))
    }
}
