//! The HTTP client for forks, exports, imports, restores and backups.
//!
//! These requests can take hours and carry archives of any size. The CLI's other clients buffer their requests and
//! limit their duration, so this one is separate. Like them, it follows no redirects and uses no proxy.

use crate::arguments::access::CopyFlags;
use crate::output::StatusLine;
use crate::remote::{self, Login, Session, field, gateway_nsid, gateway_version, printable};
use anyhow::{Context, Result, bail, ensure};
use api::Cluster;
use archive_format::stream::{self, StreamReader};
use archive_format::{Header, Kind, MEDIA_TYPE, Reader};
use atproto::xrpc;
use durable_files::AtomicFile;
use futures_util::{StreamExt, TryStreamExt};
use gateway_protocol::ClusterBackup;
use gateway_protocol::version::{self, Version};
use http::{Method, header};
use reqwest::{RequestBuilder, Response};
use serde_json::{Value, json};
use std::fs::File;
use std::io::{self, BufReader, Read, Write};
use std::path::Path;

const MAX_JSON_BYTES: usize = 4 << 20;

/// An archive that has been downloaded and verified.
pub struct Saved {
    pub header: Header,
    pub bytes: u64,
}

pub(crate) struct TransferClient<'a> {
    http: reqwest::Client,
    login: &'a Login,
}

impl<'a> TransferClient<'a> {
    pub(crate) async fn new(session: &'a Session) -> Result<Self> {
        session.require_supported().await?;
        Ok(Self { http: remote::http_client(&session.login)?, login: &session.login })
    }

    pub(crate) async fn fork(&self, source: &str, name: &str, stopped: bool, copy: CopyFlags) -> Result<Cluster> {
        let _status = StatusLine::start(format!("copying {source} to {name}"));
        let mut input = json!({"source": source, "name": name, "stopped": stopped});
        copy.add_to(&mut input);
        field(&self.procedure("forkCluster", input).await?, "cluster")
    }

    pub(crate) async fn export(&self, name: &str, file: &Path) -> Result<Saved> {
        download(self.request(Method::GET, "exportCluster", &[("name", name)]), file).await
    }

    /// Returns the new cluster, and the server's notes about it.
    pub(crate) async fn import(
        &self,
        file: &Path,
        name: &str,
        stopped: bool,
        default_settings: bool,
        copy: CopyFlags,
    ) -> Result<(Cluster, Vec<String>)> {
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
        let request = self.request(Method::POST, "importCluster", &parameters).header(header::CONTENT_TYPE, MEDIA_TYPE);
        let response = read_json(check(remote::send_stream(request, body).await).await?).await?;
        let notes: Option<Vec<String>> = field(&response, "notes")?;
        Ok((field(&response, "cluster")?, notes.unwrap_or_default()))
    }

    pub(crate) async fn list_backups(&self, parameters: &[(&str, &str)]) -> Result<Value> {
        call(self.request(Method::GET, "listBackups", parameters)).await
    }

    /// Like [`Self::list_backups`], and returns only the backups.
    pub(crate) async fn cluster_backups(&self, parameters: &[(&str, &str)]) -> Result<Vec<ClusterBackup>> {
        field(&self.list_backups(parameters).await?, "backups")
    }

    /// Erases deleted clusters, and returns their IDs.
    pub(crate) async fn purge_cluster(&self, input: Value) -> Result<Vec<String>> {
        field(&self.procedure("purgeCluster", input).await?, "purged")
    }

    pub(crate) async fn restore_cluster(&self, input: Value) -> Result<Value> {
        let _status = StatusLine::start("restoring the cluster");
        self.procedure("restoreCluster", input).await
    }

    /// The null fields of `input` are omitted.
    async fn procedure(&self, method: &str, mut input: Value) -> Result<Value> {
        if let Some(fields) = input.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        let request = self.request(Method::POST, method, &[]).header(header::CONTENT_TYPE, "application/json");
        call(request.body(input.to_string())).await
    }

    fn request(&self, method: Method, name: &str, parameters: &[(&str, &str)]) -> RequestBuilder {
        let mut url = atproto::http::append_path(self.login.gateway.as_url(), &format!("/xrpc/{}", gateway_nsid(name)));
        url.query_pairs_mut().extend_pairs(parameters);
        self.login.authorize(self.http.request(method, url))
    }
}

fn flag(value: bool) -> &'static str {
    if value { "true" } else { "false" }
}

/// Sends a request, and returns the JSON of its response.
pub async fn call(request: RequestBuilder) -> Result<Value> {
    read_json(check(remote::send(request).await).await?).await
}

/// Converts an error response, which is a Kubernetes Status or an XRPC error, to its message.
async fn check(sent: Result<Response>) -> Result<Response> {
    let response = sent.map_err(connection_error)?;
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
fn connection_error(error: anyhow::Error) -> anyhow::Error {
    let may_have_arrived = |error: &reqwest::Error| error.is_request() && !error.is_connect() && !error.is_body();
    if !error.downcast_ref().is_some_and(may_have_arrived) {
        return error.context("the connection to the server failed");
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

/// Saves an archive with mode 0600. The file gets its name only after its checksum has been verified.
pub async fn download(request: RequestBuilder, path: &Path) -> Result<Saved> {
    let path = std::path::absolute(path)?;
    ensure!(path.symlink_metadata().is_err(), "{} exists; delete it, or choose another name", path.display());
    let directory = durable_files::parent_directory(&path);
    let partial = AtomicFile::new(&path).temporary_affixes("socialweb-", ".partial").stage();
    let partial = partial.with_context(|| format!("cannot create a file in {}", directory.display()))?;
    // The server sends nothing while it copies a cluster's volumes, which can take long.
    let status = StatusLine::start(format!("writing {}", path.display()));
    let count_bytes = status.byte_counter();
    let chunks = check(remote::send(request).await).await?.bytes_stream();
    let chunks = chunks.inspect_ok(move |chunk| count_bytes(chunk.len()));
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
