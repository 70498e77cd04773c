//! The HTTP client for forks, exports, imports, restores and backups, on the local server or on a gateway.
//!
//! These requests can take hours and carry archives of any size. The CLI's other clients buffer their requests and
//! limit their duration, so this one is separate. Like them, it follows no redirects and uses no proxy.

use crate::arguments::access::CopyFlags;
use crate::kubeconfig::Access;
use crate::output::StatusLine;
use crate::paths::Paths;
use crate::remote::{Login, Session, gateway_nsid, gateway_version, printable};
use anyhow::{Context, Result, bail, ensure};
use api::Cluster;
use archive_format::Omission;
use archive_format::stream::{self, StreamReader};
use archive_format::{Header, Kind, MEDIA_TYPE, Reader};
use atproto::xrpc;
use durable_files::AtomicFile;
use futures_util::{StreamExt, TryStreamExt};
use gateway_protocol::version::{self, Version};
use gateway_protocol::{ClusterBackup, RestoredCluster};
use http::{Method, header};
use reqwest::{RequestBuilder, Response};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;
use std::time::Duration;
use transport::{roots, tls};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// Detects a peer that has disappeared while the client waits for a response.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const MAX_JSON_BYTES: usize = 4 << 20;

/// An archive that has been downloaded and verified.
pub struct Saved {
    pub header: Header,
    pub bytes: u64,
}

pub struct TransferClient {
    http: reqwest::Client,
    /// The URL of the root workspace, or of the gateway.
    url: atproto::Url,
    /// The session token, if the server is a gateway.
    token: Option<atproto::Secret>,
}

impl TransferClient {
    /// Creates a client that acts as the operator of the local server.
    pub fn local(paths: &Paths) -> Result<Self> {
        let path = paths.admin_kubeconfig()?;
        let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let access = Access::parse(&text).with_context(|| format!("{} is not a kubeconfig", path.display()))?;
        let trusted = roots::from_certificates(tls::certificates(access.ca_pem.as_bytes())?);
        let certificate = access.credential.certificate.as_bytes();
        let key = access.credential.key.as_bytes();
        let tls = tls::client_with_certificate(trusted, certificate, key).map_err(anyhow::Error::from_boxed)?;
        Ok(Self { http: http_client(tls)?, url: access.url.parse()?, token: None })
    }

    /// Creates a client that acts as the account of a saved login.
    pub async fn gateway(session: &Session) -> Result<Self> {
        session.require_supported().await?;
        let login = &session.login;
        let http = gateway_http_client(login)?;
        Ok(Self { http, url: login.gateway.as_url().clone(), token: Some(login.token.clone()) })
    }

    pub async fn fork(&self, source: &str, name: &str, stopped: bool, copy: CopyFlags) -> Result<Cluster> {
        let _status = StatusLine::start(format!("copying {source} to {name}"));
        let request = match self.token {
            None => {
                let mut parameters = vec![("source", source), ("name", name), ("stopped", flag(stopped))];
                parameters.extend_from_slice(&copy.parameters());
                self.request(Method::POST, "fork", &parameters)
            }
            Some(_) => {
                let mut input = json!({"source": source, "name": name, "stopped": stopped});
                copy.add_to(&mut input);
                let request = self.request(Method::POST, "fork", &[]);
                request.header(header::CONTENT_TYPE, "application/json").body(input.to_string())
            }
        };
        created_cluster(send(request).await?).await
    }

    /// Like [`Self::fork`] on the local server, for a cluster that may have an expiry.
    pub(crate) async fn fork_locally(
        &self,
        source: &str,
        name: &str,
        expires_at: Option<jiff::Timestamp>,
        copy: CopyFlags,
    ) -> Result<Cluster> {
        let _status = StatusLine::start(format!("copying {source} to {name}"));
        let expires_at = expires_at.map(|time| time.to_string());
        let mut parameters = vec![("source", source), ("name", name)];
        parameters.extend(expires_at.as_deref().map(|time| ("expiresAt", time)));
        parameters.extend_from_slice(&copy.parameters());
        created_cluster(send(self.request(Method::POST, "fork", &parameters)).await?).await
    }

    pub async fn export(&self, name: &str, file: &Path) -> Result<Saved> {
        download(self.request(Method::GET, "export", &[("name", name)]), file).await
    }

    pub async fn import(
        &self,
        file: &Path,
        name: &str,
        stopped: bool,
        default_settings: bool,
        copy: CopyFlags,
    ) -> Result<Cluster> {
        let open = || File::open(file).with_context(|| format!("cannot read {}", file.display()));
        let mut source = open()?;
        let status = StatusLine::start(format!("importing {}", file.display()));
        // The server checks this too, but only after the upload. A pipe can be read only once.
        if source.metadata()?.is_file() {
            let reader = Reader::open(BufReader::new(open()?))?;
            reader.header().require(Kind::Cluster)?;
            runtime::spawn_blocking(move || reader.verify_checksum()).await??;
        }
        let body = stream::produce(move |mut output| Ok(io::copy(&mut source, &mut output).map(drop)?));
        let count_bytes = status.byte_counter();
        let body = body.inspect_ok(move |chunk| count_bytes(chunk.len()));
        let mut parameters =
            vec![("name", name), ("stopped", flag(stopped)), ("defaultSettings", flag(default_settings))];
        parameters.extend_from_slice(&copy.parameters());
        let request = self.request(Method::POST, "import", &parameters).header(header::CONTENT_TYPE, MEDIA_TYPE);
        created_cluster(send(request.body(reqwest::Body::wrap_stream(body))).await?).await
    }

    /// Lists the scheduled backups of clusters.
    pub(crate) async fn cluster_backups(&self, parameters: &[(&str, &str)]) -> Result<Vec<ClusterBackup>> {
        let request = match self.token {
            None => self.request(Method::GET, "cluster-backups", parameters),
            Some(_) => self.request_to(Method::GET, &format!("/xrpc/{}", gateway_nsid("listBackups")), parameters),
        };
        let mut output = read_json(send(request).await?).await?;
        let backups = output.get_mut("backups").map(Value::take).unwrap_or_default();
        serde_json::from_value(backups).context("the response has an invalid `backups` field")
    }

    /// Erases the deleted clusters with this name, or the one with the ID `backup`. Returns their IDs.
    pub(crate) async fn purge_cluster(
        &self,
        name: &str,
        backup: Option<&str>,
        workspace: Option<&str>,
    ) -> Result<Vec<String>> {
        let mut parameters = vec![("name", name)];
        parameters.extend(backup.map(|id| ("backup", id)));
        parameters.extend(workspace.map(|id| ("workspace", id)));
        let request = match self.token {
            None => self.request(Method::POST, "purge", &parameters),
            Some(_) => {
                let body: Value = parameters.into_iter().collect();
                let request = self.request(Method::POST, "purge", &[]);
                request.header(header::CONTENT_TYPE, "application/json").body(body.to_string())
            }
        };
        let output = read_json(send(request).await?).await?;
        serde_json::from_value(output["purged"].clone()).context("the response has an invalid `purged` field")
    }

    /// Restores one cluster. `parameters` is an object of strings and booleans, whose null fields are omitted.
    pub async fn restore_cluster(&self, parameters: &Value) -> Result<RestoredCluster> {
        let _status = StatusLine::start("restoring the cluster");
        let fields = parameters.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        let request = match self.token {
            None => {
                let query =
                    fields.map(|(name, value)| (&**name, value.as_str().unwrap_or_else(|| flag(*value == true))));
                self.request(Method::POST, "restore", &query.collect::<Vec<_>>())
            }
            Some(_) => {
                let body: Value = fields.map(|(name, value)| (name, value.clone())).collect();
                let request = self.request(Method::POST, "restore", &[]);
                request.header(header::CONTENT_TYPE, "application/json").body(body.to_string())
            }
        };
        serde_json::from_value(read_json(send(request).await?).await?).context("the response is not a restored cluster")
    }

    /// Also returns the files that the backup lacks.
    pub async fn backup(&self, file: &Path) -> Result<(Saved, Vec<Omission>)> {
        let id = atproto::random_token();
        let saved = download(self.request(Method::GET, "backup", &[("id", &id)]), file).await?;
        let omissions = self.omissions(&id).await.with_context(|| {
            format!(
                "wrote {}, but cannot tell whether it lacks files; run `admin restore --verify-only`",
                file.display()
            )
        })?;
        Ok((saved, omissions))
    }

    /// Sends a request without a body, and returns the JSON of its response.
    pub async fn call(&self, method: Method, operation: &str, parameters: &[(&str, &str)]) -> Result<Value> {
        read_json(send(self.request(method, operation, parameters)).await?).await
    }

    async fn omissions(&self, id: &str) -> Result<Vec<Omission>> {
        let output = self.call(Method::GET, "omissions", &[("id", id)]).await?;
        Ok(serde_json::from_value(output["omissions"].clone())?)
    }

    fn request(&self, method: Method, operation: &str, parameters: &[(&str, &str)]) -> RequestBuilder {
        let path = match self.token {
            None => format!("/transfers/{operation}"),
            Some(_) => format!("/xrpc/{}", gateway_nsid(&format!("{operation}Cluster"))),
        };
        self.request_to(method, &path, parameters)
    }

    fn request_to(&self, method: Method, path: &str, parameters: &[(&str, &str)]) -> RequestBuilder {
        let mut url = atproto::http::append_path(&self.url, path);
        url.query_pairs_mut().extend_pairs(parameters);
        let request = self.http.request(method, url);
        match &self.token {
            None => request,
            Some(token) => request.bearer_auth(token.expose()),
        }
    }
}

fn flag(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}

/// Creates a client that trusts the CAs of a saved login.
pub(crate) fn gateway_http_client(login: &Login) -> Result<reqwest::Client> {
    let is_https = login.gateway.as_url().scheme() == "https";
    let mut trusted = if is_https { roots::public() } else { rustls::RootCertStore::empty() };
    let ca_pem = login.certificate_authority.as_deref().unwrap_or_default();
    trusted.add_parsable_certificates(tls::certificates(ca_pem.as_bytes())?);
    http_client(tls::client(trusted))
}

fn http_client(tls: rustls::ClientConfig) -> Result<reqwest::Client> {
    Ok(transport::http_client::builder(tls)
        .user_agent(transport::http_client::USER_AGENT)
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_keepalive(KEEPALIVE_INTERVAL)
        .build()?)
}

/// Sends a request. An error response, which is a Kubernetes Status or an XRPC error, becomes its message.
async fn send(request: RequestBuilder) -> Result<Response> {
    let response = request.send().await.map_err(connection_error)?;
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let stated = gateway_version(response.headers());
    let origin = atproto::http::origin(response.url());
    let body = read_json(response).await.unwrap_or_default();
    let message = printable(body["message"].as_str().with_context(|| format!("the server responded with {status}"))?);
    let name = body["error"].as_str().unwrap_or_default().to_owned();
    let error = xrpc::Error::Status { status, error: name, message: message.clone() };
    match stated.and_then(|gateway| version::explain(&error, Version::current(), gateway, &origin)) {
        Some(explanation) => bail!("{explanation}: {message}"),
        None => bail!("{message}"),
    }
}

/// The server finishes or undoes an operation whose client is gone, so only a failed connect has a known result.
fn connection_error(error: reqwest::Error) -> anyhow::Error {
    if !error.is_request() || error.is_connect() || error.is_body() {
        return anyhow::Error::from(error).context("the connection to the server failed");
    }
    anyhow::anyhow!(
        "the connection to the server failed before it answered. The operation continues unless the server has stopped. \
         `cluster get NAME` shows a new cluster, and says if a restore was interrupted and must be repeated"
    )
}

pub(crate) async fn read_json(mut response: Response) -> Result<Value> {
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        ensure!(body.len() <= MAX_JSON_BYTES, "the server's response is too large");
    }
    Ok(serde_json::from_slice(&body)?)
}

async fn created_cluster(response: Response) -> Result<Cluster> {
    let mut output = read_json(response).await?;
    let cluster = output.get_mut("cluster").map(Value::take).unwrap_or_default();
    serde_json::from_value(cluster).context("the response has an invalid `cluster` field")
}

/// Saves an archive with mode 0600. The file gets its name only after its checksum has been verified.
async fn download(request: RequestBuilder, path: &Path) -> Result<Saved> {
    let path = std::path::absolute(path)?;
    ensure!(path.symlink_metadata().is_err(), "{} exists; delete it, or choose another name", path.display());
    let directory = durable_files::parent_directory(&path);
    let partial = AtomicFile::new(&path).temporary_affixes("socialweb-", ".partial").stage();
    let partial = partial.with_context(|| format!("cannot create a file in {}", directory.display()))?;
    // The server sends nothing while it copies a cluster's volumes, which can take long.
    let status = StatusLine::start(format!("writing {}", path.display()));
    let count_bytes = status.byte_counter();
    let chunks = send(request).await?.bytes_stream().inspect_ok(move |chunk| count_bytes(chunk.len()));
    let input = StreamReader::without_timeout(chunks.map_err(io::Error::other).boxed());
    let save = move || {
        let header = Reader::open(Tee { input, copy: partial.file() })?.verify_checksum()?;
        Ok(Saved { header, bytes: partial.commit_new()?.metadata()?.len() })
    };
    let saved: Result<Saved> = runtime::spawn_blocking(save).await?;
    saved.context("the download failed, and no file was written")
}

/// Writes everything that is read to a file.
struct Tee<'a> {
    input: StreamReader,
    copy: &'a File,
}

impl Read for Tee<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.copy.write_all(&buffer[..length]).map(|()| length)
    }
}
