//! `app exec`: runs a command in a ready Pod of an app, over the `v5.channel.k8s.io` protocol of the cluster's API.

use crate::commands::cluster::wake_and_wait;
use crate::commands::deploy::Target;
use crate::commands::stdio::{self, Chunk, Output, RawMode};
use crate::kubeconfig::Access;
use crate::remote::{printable, retry_connect};
use anyhow::{Context, Result, anyhow, bail};
use atproto::Url;
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::{HeaderValue, header};
use serde_json::{Value, json};
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{self, Message};
use transport::tcp::Stream;
use transport::{roots, tls};

const PROTOCOL: &str = "v5.channel.k8s.io";
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;
const RESIZE: u8 = 4;
const CLOSE: u8 = 255;
const SHELL: [&str; 3] = ["sh", "-c", "if command -v bash >/dev/null; then exec bash; else exec sh; fi"];
/// The lifetime of the session's certificate, whose key stays in memory.
const CREDENTIAL_SECONDS: u32 = 12 * 3600;
const POD_TIMEOUT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

pub(super) async fn run(target: &Target, name: &str, command: &[String], no_tty: bool) -> Result<ExitCode> {
    let pod = ready_pod(target, name).await?;
    let has_terminal = !no_tty && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    let issued = target.backend.issue(&target.cluster, Some(CREDENTIAL_SECONDS)).await?;
    let session = async {
        let url = exec_url(&issued.access, &pod, command, has_terminal)?;
        let socket = tokio::time::timeout(CONNECT_TIMEOUT, connect(&issued.access, url)).await;
        relay(socket.context("the cluster's API has not responded")??, has_terminal).await
    };
    let result = session.await;
    if let Some(serial) = &issued.serial
        && let Err(error) = target.backend.revoke_kubeconfig(&target.cluster, serial).await
    {
        stdio::note(&printable(&format!("warning: cannot revoke the kubeconfig {serial} of this session: {error:#}")));
    }
    result
}

async fn ready_pod(target: &Target, name: &str) -> Result<String> {
    let read = async || target.find_app(name).await?.ok_or_else(|| anyhow!(deploy::Error::NoApp(name.to_owned())));
    if read().await?.app.asleep {
        wake_and_wait(&target.backend, &target.cluster).await?;
    }
    let started = Instant::now();
    loop {
        if let Some(pod) = read().await?.ready_pods.into_iter().next() {
            return Ok(pod);
        }
        let rollout = target.rollout(name).await?;
        if rollout.phase == deploy::Phase::Failed || started.elapsed() > POD_TIMEOUT {
            bail!("{name} has no ready Pod: {}", printable(&rollout.message));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn exec_url(access: &Access, pod: &str, command: &[String], has_terminal: bool) -> Result<Url> {
    let server = access.url.trim_end_matches('/');
    let pod = controller_runtime::encode(pod);
    let mut url: Url = format!("{server}/api/v1/namespaces/{}/pods/{pod}/exec", deploy::NAMESPACE).parse()?;
    let words = if command.is_empty() { SHELL.to_vec() } else { command.iter().map(String::as_str).collect() };
    let third_stream = if has_terminal { "tty" } else { "stderr" };
    url.query_pairs_mut()
        .extend_pairs([("container", "app"), ("stdin", "true"), ("stdout", "true"), (third_stream, "true")])
        .extend_pairs(words.into_iter().map(|word| ("command", word)));
    Ok(url)
}

async fn connect(access: &Access, url: Url) -> Result<WebSocketStream<impl Stream>> {
    let trusted = roots::from_certificates(tls::certificates(access.ca_pem.as_bytes())?);
    let certificate = access.credential.certificate.as_bytes();
    let key = access.credential.key.as_bytes();
    let config = tls::client_with_certificate(trusted, certificate, key).map_err(anyhow::Error::from_boxed)?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let port = url.port_or_known_default().unwrap_or_default();
    let stream = retry_connect(|| TcpStream::connect((host, port)), |_| true).await;
    let stream = stream.with_context(|| format!("cannot reach the cluster's API at {}", access.url))?;
    stream.set_nodelay(true)?;
    let stream = tls::connect(config, host, stream).await.map_err(anyhow::Error::from_boxed)?;
    let mut request = url.as_str().replacen("https:", "wss:", 1).into_client_request()?;
    request.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL));
    match tokio_tungstenite::client_async(request, stream).await {
        Ok((socket, _)) => Ok(socket),
        Err(tungstenite::Error::Http(refusal)) => {
            let status: Value =
                serde_json::from_slice(refusal.body().as_deref().unwrap_or_default()).unwrap_or_default();
            let cause = status["message"].as_str().map_or_else(|| refusal.status().to_string(), printable);
            bail!("the cluster refuses the command: {cause}")
        }
        Err(error) => Err(error.into()),
    }
}

fn frame(channel: u8, data: &[u8]) -> Message {
    Message::Binary([&[channel], data].concat().into())
}

/// Copies the standard streams until the command ends, and returns its status.
async fn relay(socket: WebSocketStream<impl Stream>, has_terminal: bool) -> Result<ExitCode> {
    let _raw_mode = has_terminal.then(RawMode::enter);
    let (mut sink, mut messages) = socket.split();
    let output = Output::new();
    let send = async {
        let mut input = stdio::read_input();
        let mut sent_size = None;
        loop {
            let (columns, rows) = stdio::window_size();
            if has_terminal && sent_size.replace((columns, rows)) != Some((columns, rows)) {
                sink.send(frame(RESIZE, json!({"Width": columns, "Height": rows}).to_string().as_bytes())).await?;
            }
            match tokio::time::timeout(POLL_INTERVAL, input.recv()).await {
                Ok(Some(data)) => sink.send(frame(STDIN, &data)).await?,
                Ok(None) => return sink.send(frame(CLOSE, &[STDIN])).await,
                Err(_) => {}
            }
        }
    };
    let receive = async {
        while let Some(Ok(message)) = messages.next().await {
            let Message::Binary(mut data) = message else { continue };
            let channel = data.split_to(data.len().min(1));
            let chunk = match channel.first() {
                Some(&STDOUT) => Chunk::Stdout(data),
                Some(&STDERR) => Chunk::Stderr(data),
                Some(&STATUS) if !data.is_empty() => return exit_code(&data),
                _ => continue,
            };
            if !output.write(chunk).await {
                break;
            }
        }
        bail!("the connection has ended before the command")
    };
    let result = {
        tokio::pin!(receive);
        tokio::select! {
            result = &mut receive => result,
            // The command may continue after the end of its input, and its status tells why a write has failed.
            _ = send => receive.await,
        }
    };
    output.finish().await.context("cannot write the command's output")?;
    result
}

fn exit_code(status: &Bytes) -> Result<ExitCode> {
    let status: Value = serde_json::from_slice(status).context("the command's status is invalid")?;
    if status["status"] == "Success" {
        return Ok(ExitCode::SUCCESS);
    }
    let mut causes = status["details"]["causes"].as_array().into_iter().flatten();
    let code = causes.find(|cause| cause["reason"] == "ExitCode").and_then(|cause| cause["message"].as_str());
    match code.and_then(|code| code.parse::<u8>().ok()) {
        Some(code) => Ok(code.into()),
        None => bail!("cannot run the command: {}", printable(status["message"].as_str().unwrap_or_default())),
    }
}
