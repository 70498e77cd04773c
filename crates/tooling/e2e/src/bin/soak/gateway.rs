//! An account's browser session on the gateway. Each request uses a new connection through the load balancer.

use crate::deployment::{DOMAIN, read_roots};
use crate::journal::Journal;
use anyhow::{Context, Result};
use atproto::http::{Download, Request, Response, origin};
use atproto::{HttpClient, HttpOptions, Url};
use atproto_server::submit_sign_in_form;
use controller_runtime::Client;
use e2e::gateway::{PASSWORD, block_on, output, string, xrpc_request};
use http::header;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::path::Path;
use std::time::{Duration, Instant};

/// A request to a frozen process gets no response.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// These methods make many writes, and continue after a disconnect, so an early retry would conflict with its predecessor.
const SLOW_METHODS: [&str; 4] = ["deployImage", "deployProject", "forkCluster", "restoreCluster"];
/// Leaves time for a second attempt within [`RECOVERY_TIMEOUT`](crate::journal::RECOVERY_TIMEOUT).
const SLOW_METHOD_TIMEOUT: Duration = Duration::from_secs(60);
const KUBECONFIG_LIFETIME: Duration = Duration::from_secs(24 * 3600);

/// Runs a request until it completes or `timeout` expires.
pub(crate) fn with_timeout<T, E>(timeout: Duration, request: impl Future<Output = Result<T, E>>) -> Result<T>
where
    E: std::error::Error + Send + Sync + 'static,
{
    let result = block_on(async { tokio::time::timeout(timeout, request).await });
    Ok(result.with_context(|| format!("no response within {timeout:?}"))??)
}

pub(crate) struct Session {
    url: Url,
    http: HttpOptions,
    cookie: String,
    /// The workspace's kubeconfig and the time of its issue. It is reused, because the store keeps a record of each.
    workspace_kubeconfig: Mutex<Option<(String, Instant)>>,
}

impl Session {
    /// Signs in with OAuth, which also lets the gateway rent for the account. `directory` is that of the deployment.
    pub(crate) fn sign_in(directory: &Path, handle: &str) -> Result<Self> {
        let extra_roots = read_roots(directory)?;
        let http = HttpOptions { extra_roots, timeout: REQUEST_TIMEOUT, ..HttpOptions::loopback() };
        let mut session = Self {
            url: format!("https://{DOMAIN}").parse()?,
            http,
            cookie: String::new(),
            workspace_kubeconfig: Mutex::default(),
        };
        let input = json!({"handle": handle}).to_string();
        let response = session.send(Request::post(session.url.join("/oauth/login")?, "application/json", input))?;
        let authorization_url = string(&output(&response)?["url"])?.parse()?;
        let client = HttpClient::new(session.http.clone());
        let callback_url = block_on(submit_sign_in_form(&client, &authorization_url, handle, PASSWORD))?;
        let callback = Request::get(callback_url).header(header::COOKIE, cookie_of(&response)?);
        session.cookie = cookie_of(&session.send(callback)?)?;
        Ok(session)
    }

    /// Returns a client for the account's top workspace. `directory` is that of the deployment.
    pub(crate) fn workspace_client(&self, journal: &Journal, directory: &Path) -> Result<Client> {
        let text = journal.retry("get a workspace kubeconfig", || self.workspace_kubeconfig())?;
        let kubeconfig = tempfile::NamedTempFile::new_in(directory)?;
        std::fs::write(&kubeconfig, text)?;
        server_base::kubeconfig::client(kubeconfig.path())
    }

    fn workspace_kubeconfig(&self) -> Result<String> {
        let mut cached = self.workspace_kubeconfig.lock();
        if let Some((text, issued_at)) = &*cached
            && issued_at.elapsed() < KUBECONFIG_LIFETIME / 2
        {
            return Ok(text.clone());
        }
        let issued = self.call("getWorkspaceKubeconfig", &json!({"ttlSeconds": KUBECONFIG_LIFETIME.as_secs()}))?;
        let text = string(&issued["kubeconfig"])?;
        *cached = Some((text.clone(), Instant::now()));
        Ok(text)
    }

    /// Sends a request without the session's cookie.
    pub(crate) fn send(&self, request: Request) -> Result<Response> {
        Ok(block_on(HttpClient::new(self.http.clone()).send(request))?)
    }

    /// Like [`Self::send`], but returns before the body is read.
    pub(crate) fn open(&self, request: Request) -> Result<Download> {
        Ok(block_on(HttpClient::new(self.http.clone()).open(request))?)
    }

    /// Calls a method by its short name, such as `createCluster`.
    pub(crate) fn try_call(&self, method: &str, input: &Value) -> Result<Response> {
        let (_, request) = xrpc_request(&self.url, method, input)?;
        self.send_call(method, request.header(header::COOKIE, &self.cookie).header(header::ORIGIN, origin(&self.url)))
    }

    fn send_call(&self, method: &str, request: Request) -> Result<Response> {
        let mut http = self.http.clone();
        if SLOW_METHODS.contains(&method) {
            http.timeout = SLOW_METHOD_TIMEOUT;
        }
        Ok(block_on(HttpClient::new(http).send(request))?)
    }

    /// Calls a procedure in the account of `owner`.
    pub(crate) fn call_in(&self, owner: &str, method: &str, input: &Value) -> Result<Value> {
        let url = self.url.join(&format!("/xrpc/computer.socialweb.gateway.{method}?account={owner}"))?;
        let request = Request::post(url, "application/json", input.to_string());
        output(&self.send(request.header(header::COOKIE, &self.cookie).header(header::ORIGIN, origin(&self.url)))?)
    }

    /// Like [`Self::try_call`], with a bearer token instead of the session's cookie.
    pub(crate) fn try_call_with_token(&self, token: &str, method: &str, input: &Value) -> Result<Response> {
        let (_, request) = xrpc_request(&self.url, method, input)?;
        self.send_call(method, request.header(header::AUTHORIZATION, format!("Bearer {token}")))
    }

    /// Like [`Self::try_call`], but requires success and returns the output.
    pub(crate) fn call(&self, method: &str, input: &Value) -> Result<Value> {
        output(&self.try_call(method, input)?).with_context(|| format!("{method} failed"))
    }
}

fn cookie_of(response: &Response) -> Result<String> {
    let cookie = response.header("set-cookie").and_then(|cookie| cookie.split(';').next());
    Ok(cookie
        .with_context(|| format!("no cookie is set; the location is {:?}", response.header("location")))?
        .to_owned())
}
