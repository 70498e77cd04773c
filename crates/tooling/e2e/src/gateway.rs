//! Test harness for the gateway, the HTTP API through which users sign in and manage their clusters. It starts the
//! server and an in-process AT Protocol (atproto) network, and provides a blocking client.
//!
//! In atproto, a user has a permanent ID (*DID*) and a readable name (*handle*). The *PLC directory* resolves DIDs, and
//! the *PDS* hosts accounts and their OAuth sign-in. A *service token* is a short-lived JWT that is signed with the
//! user's key. Each API method has a full name (*NSID*) and a JSON schema (*lexicon*).

use crate::wait::TransientError;
use crate::{Artifacts, Kubectl, Mode, TestEnv, WAIT_TIMEOUT, server};
use anyhow::{Context, Result, ensure};
use atproto::http::{Request, Response, origin};
use atproto::service_auth::Claims;
use atproto::xrpc::Call;
use atproto::{Did, HttpClient, HttpOptions, SigningKey, Url};
use atproto_server::{LocalNetwork, submit_sign_in_form};
use http::header;
use serde_json::{Value, json};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// The password of every account on the local network.
pub const PASSWORD: &str = "a password for tests";
const TOKEN_LIFETIME: Duration = Duration::from_secs(240);

/// Runs a future on the runtime that also serves the local networks.
pub fn block_on<T>(future: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<Runtime> =
        LazyLock::new(|| Builder::new_multi_thread().enable_all().build().expect("a runtime can be created"));
    RUNTIME.block_on(future)
}

/// Starts an atproto network in this process.
pub fn local_network() -> Result<LocalNetwork> {
    Ok(block_on(LocalNetwork::in_memory(atproto_server::Options::for_tests()))?)
}

/// An account on a local network.
#[derive(Clone, Debug)]
pub struct User {
    /// The DID.
    pub did: Did,
    /// The key that signs service tokens.
    pub key: SigningKey,
}

impl User {
    /// Creates an account with [`PASSWORD`].
    pub fn create(network: &LocalNetwork, handle: &str) -> Result<Self> {
        let did = block_on(network.ensure_account(handle, PASSWORD))?.did;
        Ok(Self { key: block_on(network.signing_key(&did))?, did })
    }

    /// Returns a credential that signs a service token for each call.
    pub fn tokens(&self) -> Credential {
        Credential::ServiceTokens(Box::new(self.clone()))
    }
}

/// The way in which a request authenticates.
#[derive(Clone, Debug)]
pub enum Credential {
    /// No authentication.
    Anonymous,
    /// A new service token for each call.
    ServiceTokens(Box<User>),
    /// A fixed bearer token.
    Bearer(String),
    /// A `name=value` cookie, sent with the gateway's Origin.
    Cookie(String),
}

/// A running `serve` with a gateway.
#[derive(Debug)]
pub struct GatewayEnv {
    /// The server.
    pub env: TestEnv,
    /// The gateway's public URL.
    pub url: Url,
    /// The gateway's DID, which is the audience of service tokens.
    pub did: String,
    /// The client configuration for requests to the gateway.
    pub http: HttpOptions,
}

impl GatewayEnv {
    /// Starts a gateway on a local network. `flags` must include a sign-in policy such as `--allow-anyone`.
    pub fn new(network: &LocalNetwork, flags: &[&str]) -> Result<Self> {
        Self::with_resolvers(network.plc_url(), network.pds_url(), flags)
    }

    /// Like [`Self::new`], in this process and with simulated nodes.
    pub fn simulated(network: &LocalNetwork, flags: &[&str]) -> Result<Self> {
        Self::with_mode(Mode::InProcess, network, flags)
    }

    /// Like [`Self::new`], in any mode.
    pub fn with_mode(mode: Mode, network: &LocalNetwork, flags: &[&str]) -> Result<Self> {
        Self::start(mode, network.plc_url(), network.pds_url(), flags)
    }

    /// Starts a gateway that uses a PLC directory and a PDS on loopback.
    pub fn with_resolvers(plc_url: &Url, pds_url: &Url, flags: &[&str]) -> Result<Self> {
        Self::start(Mode::Vms, plc_url, pds_url, flags)
    }

    /// Like [`Self::with_resolvers`], in any mode.
    pub fn start(mode: Mode, plc_url: &Url, pds_url: &Url, flags: &[&str]) -> Result<Self> {
        Self::launch(plc_url, pds_url, flags, |flags| TestEnv::with_mode(mode, flags))
    }

    /// Like [`Self::new`], with the program of [`TestEnv::installed`].
    pub fn installed(network: &LocalNetwork, flags: &[&str]) -> Result<Self> {
        let artifacts = Artifacts::from_environment()?;
        Self::launch(network.plc_url(), network.pds_url(), flags, |flags| TestEnv::installed(artifacts, flags))
    }

    fn launch(
        plc_url: &Url,
        pds_url: &Url,
        flags: &[&str],
        start: impl FnOnce(&[&str]) -> Result<TestEnv>,
    ) -> Result<Self> {
        // The gateway refuses to contact private addresses by default, but the test's atproto servers are on loopback.
        let default_flags = [
            "--atproto-allow-network=127.0.0.0/8",
            "--atproto-allow-network=::1/128",
            &format!("--plc-url={plc_url}"),
            &format!("--handle-resolver={pds_url}"),
        ];
        Self::connect(start(&[&default_flags, flags].concat())?)
    }

    /// Connects to the gateway of a running server.
    pub fn connect(env: TestEnv) -> Result<Self> {
        let state = server::state(env.directory());
        Self::connect_to_state(env, &state)
    }

    /// Connects to the server of a state directory, which need not be that of `env`.
    pub fn connect_to_state(env: TestEnv, state: &std::path::Path) -> Result<Self> {
        let url: Url = std::fs::read_to_string(state.join("gateway-url"))?.trim().parse()?;
        let did_document = output(&send(Request::get(url.join("/.well-known/did.json")?))?)?;
        Ok(Self { env, url, did: string(&did_document["id"])?, http: http_options() })
    }

    fn send(&self, request: Request) -> Result<Response> {
        Ok(block_on(HttpClient::new(self.http.clone()).send(request))?)
    }

    /// Adds a credential to a request for the method `nsid`.
    pub fn authenticate(&self, request: Request, credential: &Credential, nsid: &str) -> Request {
        match credential {
            Credential::Anonymous => request,
            Credential::ServiceTokens(user) => {
                let token = Claims::new(user.did.clone(), &self.did, nsid, TOKEN_LIFETIME).sign(&user.key);
                request.header(header::AUTHORIZATION, format!("Bearer {}", token.expose()))
            }
            Credential::Bearer(token) => request.header(header::AUTHORIZATION, format!("Bearer {token}")),
            Credential::Cookie(cookie) => {
                request.header(header::COOKIE, cookie).header(header::ORIGIN, origin(&self.url))
            }
        }
    }

    /// Calls a method by its short name, such as `createCluster`. For a query, `input` holds the parameters.
    pub fn try_call(&self, credential: &Credential, method: &str, input: &Value) -> Result<Response> {
        let (nsid, request) = xrpc_request(&self.url, method, input)?;
        self.send(self.authenticate(request, credential, &nsid))
    }

    /// Like [`Self::try_call`], but requires success and returns the output.
    pub fn call(&self, credential: &Credential, method: &str, input: &Value) -> Result<Value> {
        output(&self.try_call(credential, method, input)?).with_context(|| format!("{method} failed"))
    }

    /// Like [`Self::try_call`], but returns only the [`outcome`].
    pub fn outcome(&self, credential: &Credential, method: &str, input: &Value) -> Result<String> {
        Ok(outcome(&self.try_call(credential, method, input)?))
    }

    /// Sends a GET request for a path or a URL.
    pub fn get(&self, credential: &Credential, path: &str) -> Result<Response> {
        self.send(self.authenticate(Request::get(self.url.join(path)?), credential, ""))
    }

    /// Posts `/oauth/login`.
    pub fn request_sign_in(&self, input: &Value) -> Result<Response> {
        self.send(Request::post(self.url.join("/oauth/login")?, "application/json", input.to_string()))
    }

    /// Starts a sign-in and approves it at the local PDS. Returns the sign-in cookie and the unvisited callback URL.
    pub fn authorize(&self, handle: &str) -> Result<(Credential, Url)> {
        let response = self.request_sign_in(&json!({"handle": handle}))?;
        let sign_in_url = string(&output(&response)?["url"])?.parse()?;
        Ok((cookie(&response)?, block_on(submit_sign_in_form(&http_client(), &sign_in_url, handle, PASSWORD))?))
    }

    /// Signs in with OAuth at the local PDS, and returns the session cookie.
    pub fn sign_in(&self, handle: &str) -> Result<Credential> {
        let (sign_in_cookie, callback_url) = self.authorize(handle)?;
        cookie(&self.get(&sign_in_cookie, callback_url.as_str())?)
    }

    /// Runs a device login that `approver` approves, and returns the session token.
    pub fn device_login(&self, approver: &Credential, handle: &str) -> Result<Credential> {
        let login = self.call(&Credential::Anonymous, "startDeviceLogin", &json!({"handle": handle}))?;
        self.call(approver, "approveDeviceLogin", &login)?;
        string(&self.call(&Credential::Anonymous, "pollDeviceLogin", &login)?["token"]).map(Credential::Bearer)
    }

    /// Creates a cluster if it is missing. Returns a kubectl with a new kubeconfig, and the certificate's serial
    /// number.
    pub fn cluster(&self, credential: &Credential, name: &str) -> Result<(Kubectl, String)> {
        let input = json!({"name": name});
        crate::until("a Ready cluster", WAIT_TIMEOUT, || {
            Ok(self.call(credential, "createCluster", &input)?["phase"] == "Ready")
        })?;
        let issued = self.call(credential, "getKubeconfig", &input)?;
        Ok((self.kubectl(&string(&issued["kubeconfig"])?)?, string(&issued["serial"])?))
    }

    /// Returns a kubectl for the text of a kubeconfig.
    pub fn kubectl(&self, kubeconfig: &str) -> Result<Kubectl> {
        let file = self.env.directory().join(format!("{}.kubeconfig", atproto::random_token()));
        std::fs::write(&file, kubeconfig)?;
        Ok(self.env.root_kubectl().with_kubeconfig(file))
    }
}

/// Returns the NSID of a method, and a request for it without a credential. For a query, `input` holds the parameters.
pub fn xrpc_request(gateway_url: &Url, method: &str, input: &Value) -> Result<(String, Request)> {
    let (nsid, lexicon) = lexicon(method)?;
    let call = if lexicon["defs"]["main"]["type"] == "procedure" {
        Call::procedure(&nsid).json(input)
    } else {
        input.as_object().into_iter().flatten().fold(Call::query(&nsid), |call, (name, value)| {
            call.param(name, value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        })
    };
    let request = call.to_request(gateway_url);
    Ok((nsid, request))
}

/// Finds the NSID and the lexicon of a method by its short name.
pub fn lexicon(method: &str) -> Result<(String, Value)> {
    let namespaces = [
        "com/publicdomainrelay/temp/cluster",
        "computer/socialweb/k8s",
        "computer/socialweb/gateway",
        "computer/socialweb/vm",
    ];
    let read = |namespace| {
        std::fs::read(format!("{}/../../../lexicons/{namespace}/{method}.json", env!("CARGO_MANIFEST_DIR")))
    };
    let text = namespaces
        .into_iter()
        .find_map(|namespace| read(namespace).ok())
        .with_context(|| format!("{method} has no lexicon"))?;
    let lexicon: Value = serde_json::from_slice(&text)?;
    Ok((string(&lexicon["id"])?, lexicon))
}

/// Creates a client that may connect to loopback.
pub fn http_client() -> HttpClient {
    HttpClient::new(http_options())
}

fn http_options() -> HttpOptions {
    HttpOptions { timeout: WAIT_TIMEOUT, ..HttpOptions::loopback() }
}

/// Sends a request on a new connection, without following redirects.
pub fn send(request: Request) -> Result<Response> {
    Ok(block_on(http_client().send(request))?)
}

/// Returns the status and the error name, such as `200` or `404 ClusterNotFound`.
pub fn outcome(response: &Response) -> String {
    let body: Value = response.json().unwrap_or_default();
    format!("{} {}", response.status.as_u16(), body["error"].as_str().unwrap_or_default()).trim_end().to_owned()
}

/// Requires success, and parses the JSON body.
pub fn output(response: &Response) -> Result<Value> {
    let describe = || format!("{}: {}", response.status, String::from_utf8_lossy(&response.body));
    if response.status == http::StatusCode::SERVICE_UNAVAILABLE {
        return Err(TransientError(describe()).into());
    }
    ensure!(response.status.is_success(), "{}", describe());
    Ok(serde_json::from_slice(&response.body)?)
}

/// Returns the cookie that a response sets. A browser sends the session key apart from it, and the gateway joins the two.
/// This client joins them itself.
pub fn cookie(response: &Response) -> Result<Credential> {
    let cookie = response.header("set-cookie").and_then(|cookie| cookie.split(';').next());
    let cookie =
        cookie.with_context(|| format!("no cookie is set; the location is {:?}", response.header("location")))?;
    let key = response.header("location").and_then(gateway_protocol::tokens::session_key_in);
    Ok(Credential::Cookie(format!("{cookie}{}", key.unwrap_or_default())))
}

/// Returns the content of a JSON string, and fails for any other type.
pub fn string(value: &Value) -> Result<String> {
    value.as_str().map(str::to_owned).with_context(|| format!("expected a string, not {value}"))
}
