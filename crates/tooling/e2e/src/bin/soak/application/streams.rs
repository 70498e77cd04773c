//! The steps with a download that is cut, and with a Pod that floods its log.

use super::{Application, INGRESSES, PODS, SECRETS, SERVICES};
use crate::gateway::{REQUEST_TIMEOUT, with_timeout};
use crate::journal::Violation;
use anyhow::{Context, Result, anyhow, bail, ensure};
use atproto::http::Request;
use e2e::gateway::block_on;
use futures_util::StreamExt as _;
use futures_util::stream::{self, LocalBoxStream};
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// It is shorter than the clients' own timeouts, so that a download which hangs does not count as failed.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
const DOWNLOAD_PATH: &str = "/cgi-bin/endless";
const DOWNLOAD_SERVER: &str = r#"mkdir -p /www/cgi-bin; echo "$SCRIPT" > /www/cgi-bin/endless; httpd -f -p 80 -h /www"#;
/// A script that is idle ends after its connection when the container is killed, so it cannot complete the response.
const DOWNLOAD_SCRIPT: &str = r"printf 'Content-Type: text/plain\r\n\r\n'; echo part; sleep infinity";
const LOG_LINE_BYTES: usize = 1000;
const CHECKED_LOG_LINES: usize = 1000;
/// A simulated node keeps the lines of at least this time.
const LOG_RETENTION: Duration = Duration::from_secs(10);

type Download = LocalBoxStream<'static, Result<Vec<u8>>>;

impl Application<'_> {
    /// Deletes a Pod during downloads of an unknown length, through the Ingress and through the Pod proxy. Both must fail.
    pub(crate) fn cut_downloads(&self, name: &str) -> Result<()> {
        let owner = self.create_owner(name)?;
        let metadata = json!({"labels": {"app": name}, "ownerReferences": [owner]});
        let service = json!({"selector": {"app": name}, "ports": [{"port": 80}]});
        self.create(SERVICES, name, json!({"metadata": metadata, "spec": service}))?;
        let backend = json!({"service": {"name": name, "port": {"number": 80}}});
        let rule = json!({"http": {"paths": [{"path": "/cgi-bin", "pathType": "Prefix", "backend": backend}]}});
        self.create(INGRESSES, name, json!({"metadata": metadata, "spec": {"rules": [rule]}}))?;
        let mut pod = pod_with_script(&metadata, DOWNLOAD_SERVER);
        pod["spec"]["containers"][0]["env"] = json!([{"name": "SCRIPT", "value": DOWNLOAD_SCRIPT}]);
        self.journal.retry(format_args!("see the downloads from {name} in {} fail", self.cluster), || {
            self.require_running_pod(name, &pod)?;
            let mut downloads = [
                ("the Ingress", self.open_through_ingress(DOWNLOAD_PATH)?),
                ("the Pod proxy", self.open_through_api(&format!("{PODS}/{name}:80/proxy{DOWNLOAD_PATH}"))?),
            ];
            for (route, download) in &mut downloads {
                let chunk = next_chunk(download)?.transpose()?.unwrap_or_default();
                ensure!(chunk == b"part\n", "{route} has sent {:?}", String::from_utf8_lossy(&chunk));
            }
            self.delete(PODS, name)?;
            for (route, download) in &mut downloads {
                match next_chunk(download).with_context(|| format!("the download through {route} hangs"))? {
                    Some(Err(_)) => {}
                    Some(Ok(chunk)) => bail!(Violation(format!("{route} has added {} bytes", chunk.len()))),
                    None => bail!(Violation(format!("a cut download through {route} looks complete"))),
                }
            }
            Ok(())
        })?;
        self.delete(SECRETS, name)?;
        self.wait_for_deletion(INGRESSES, name)
    }

    /// Follows the log of a Pod that prints in a loop on the application's node, and writes `key` while that stream is unread.
    pub(crate) fn write_beside_noisy_pod(&mut self, key: String) -> Result<()> {
        let name = format!("{key}-noise");
        let owner = self.create_owner(&name)?;
        let script = format!("while true; do n=$((n + 1)); echo $n {}; done", "x".repeat(LOG_LINE_BYTES));
        let mut pod = pod_with_script(&json!({"ownerReferences": [owner]}), &script);
        let term = json!({"labelSelector": {"matchLabels": {"app": "kv"}}, "topologyKey": "kubernetes.io/hostname"});
        pod["spec"]["affinity"] = json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
        let unread_log = self.journal.retry(format_args!("follow the log of {name} in {}", self.cluster), || {
            self.require_running_pod(&name, &pod)?;
            let opened_at = Instant::now();
            let mut log = self.open_through_api(&format!("{PODS}/{name}/log?follow=true&tailLines=0"))?;
            let numbers = read_line_numbers(&mut log)?;
            if let Some(pair) = numbers.windows(2).find(|pair| pair[1] != pair[0] + 1) {
                let message = format!("the line {} follows the line {}", pair[1], pair[0]);
                ensure!(opened_at.elapsed() < LOG_RETENTION, "after a delay, {message}");
                bail!(Violation(message));
            }
            Ok(log)
        })?;
        self.write(key)?;
        self.verify()?;
        drop(unread_log);
        self.delete(SECRETS, &name)?;
        self.delete(PODS, &name)
    }

    /// Creates the Pod if it is missing, or if a fault has ended it. Fails until it runs.
    fn require_running_pod(&self, name: &str, pod: &Value) -> Result<()> {
        // The requests wake the cluster.
        self.verify()?;
        self.create(PODS, name, pod.clone())?;
        let status = self.get(&format!("{PODS}/{name}"))?["status"].take();
        if status["phase"] == "Failed" {
            self.delete(PODS, name)?;
        }
        ensure!(status["phase"] == "Running", "the status of the Pod is {status}");
        Ok(())
    }

    fn open_through_ingress(&self, path: &str) -> Result<Download> {
        let response = self.session.open(Request::get(self.url.join(path)?))?;
        ensure!(response.status() == StatusCode::OK, "the status of {path} is {}", response.status());
        let chunks = stream::try_unfold(response, |mut response| async move {
            let chunk = response.chunk().await?;
            anyhow::Ok(chunk.map(|chunk| (chunk.to_vec(), response)))
        });
        Ok(chunks.boxed_local())
    }

    fn open_through_api(&self, path: &str) -> Result<Download> {
        let request = self.client.raw(Method::GET, path, "application/json", Vec::new().into());
        let response = with_timeout(REQUEST_TIMEOUT, request)?;
        ensure!(response.status() == StatusCode::OK, "the status of {path} is {}", response.status());
        let chunks = response.into_body().into_data_stream();
        Ok(chunks.map(|chunk| chunk.map(|bytes| bytes.to_vec()).map_err(|error| anyhow!("{error}"))).boxed_local())
    }
}

fn pod_with_script(metadata: &Value, script: &str) -> Value {
    let container = json!({"name": "main", "image": e2e::IMAGE, "command": ["sh", "-c", script]});
    let spec = json!({"containers": [container], "restartPolicy": "Never", "terminationGracePeriodSeconds": 1});
    json!({"metadata": metadata, "spec": spec})
}

/// Returns the next data or error, or `None` at a normal end. Fails if none of them comes.
fn next_chunk(download: &mut Download) -> Result<Option<Result<Vec<u8>>>> {
    loop {
        let next = block_on(async { tokio::time::timeout(CHUNK_TIMEOUT, download.next()).await });
        match next.with_context(|| format!("no data within {CHUNK_TIMEOUT:?}"))? {
            // HTTP/2 can end a body with an empty frame.
            Some(Ok(chunk)) if chunk.is_empty() => {}
            other => return Ok(other),
        }
    }
}

/// Returns the number at the start of each of the next lines.
fn read_line_numbers(log: &mut Download) -> Result<Vec<u64>> {
    let mut text = String::new();
    while text.len() < CHECKED_LOG_LINES * LOG_LINE_BYTES {
        let chunk = next_chunk(log)?.context("the log has ended")??;
        text.push_str(&String::from_utf8_lossy(&chunk));
    }
    let (complete_lines, _) = text.rsplit_once('\n').context("the log has no line")?;
    let mut numbers = Vec::new();
    for line in complete_lines.lines() {
        let (number, _) = line.split_once(' ').with_context(|| format!("the log has the line {line:?}"))?;
        numbers.push(number.parse()?);
    }
    Ok(numbers)
}
