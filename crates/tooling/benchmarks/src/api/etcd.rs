//! Runs the benchmark's operations against etcd, with the key layout of kube-apiserver.

use super::backend::{Backend, ObjectKey};
use super::grpc::{self, Channel, field};
use super::tls::Credentials;
use anyhow::{Context, Result, bail};
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tokio_rustls::TlsConnector;

const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// An etcd process that is killed on drop.
pub(super) struct Process {
    child: Child,
    address: SocketAddr,
    credentials: Credentials,
}

impl Process {
    /// Starts a single-member etcd with its default durability, which fsyncs every write.
    pub(super) async fn start(program: &Path, data: &Path) -> Result<Self> {
        let (address, peers) = (free_address()?, free_address()?);
        let (client_url, peer_url) = (format!("https://{address}"), format!("http://{peers}"));
        let credentials = Credentials::create(&data.with_extension("credentials"))?;
        let child = Command::new(program)
            .args(["--log-level", "error", "--quota-backend-bytes", "8589934592"])
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(["--initial-cluster", &format!("default={peer_url}"), "--client-cert-auth", "--data-dir"])
            .arg(data)
            .arg("--trusted-ca-file")
            .arg(&credentials.ca)
            .arg("--cert-file")
            .arg(&credentials.certificate)
            .arg("--key-file")
            .arg(&credentials.key)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| format!("{} cannot be started", program.display()))?;
        let mut process = Self { child, address, credentials };
        let started = Instant::now();
        loop {
            if let Ok(etcd) = process.backend(Bytes::new()).await
                && etcd.get(ObjectKey { group: "none", name: 0 }).await.is_ok()
            {
                return Ok(process);
            }
            if let Some(status) = process.child.try_wait()? {
                bail!("etcd exited: {status}");
            }
            if started.elapsed() > START_TIMEOUT {
                bail!("etcd is not up after {START_TIMEOUT:?}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Connects a client that writes `value` in every put.
    pub(super) async fn backend(&self, value: Bytes) -> Result<Etcd> {
        let tls = self.credentials.connector.clone();
        Ok(Etcd { channel: Channel::connect(self.address, &tls).await?, address: self.address, tls, value })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn free_address() -> Result<SocketAddr> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?)
}

pub(super) struct Etcd {
    channel: Channel,
    address: SocketAddr,
    tls: TlsConnector,
    value: Bytes,
}

fn prefix(group: &str) -> String {
    format!("/registry/configmaps/{group}/")
}

/// Encodes the `key` and `range_end` fields that select a group.
fn encode_range(group: &str) -> Vec<u8> {
    let (mut message, mut end) = (Vec::new(), prefix(group));
    field(&mut message, 1, end.as_bytes());
    // `0` follows `/` in ASCII, so this is the first key after the prefix.
    end.pop();
    end.push('0');
    field(&mut message, 2, end.as_bytes());
    message
}

fn encode_key(key: ObjectKey<'_>) -> Vec<u8> {
    let mut message = Vec::new();
    field(&mut message, 1, format!("{}object-{:06}", prefix(key.group), key.name).as_bytes());
    message
}

#[async_trait]
impl Backend for Etcd {
    async fn create(&self, key: ObjectKey<'_>) -> Result<()> {
        let mut message = encode_key(key);
        field(&mut message, 2, &self.value);
        self.channel.call("etcdserverpb.KV/Put", &message).await?;
        Ok(())
    }

    async fn update(&self, key: ObjectKey<'_>) -> Result<()> {
        self.create(key).await
    }

    async fn get(&self, key: ObjectKey<'_>) -> Result<usize> {
        self.channel.call("etcdserverpb.KV/Range", &encode_key(key)).await
    }

    async fn list(&self, group: &str) -> Result<usize> {
        self.channel.call("etcdserverpb.KV/Range", &encode_range(group)).await
    }

    async fn connect(&self) -> Result<Box<dyn Backend>> {
        let channel = Channel::connect(self.address, &self.tls).await?;
        Ok(Box::new(Self { channel, address: self.address, tls: self.tls.clone(), value: self.value.clone() }))
    }

    async fn watch(&self, group: &str) -> Result<BoxStream<'static, Result<usize>>> {
        const EVENTS_FIELD: u64 = 11;
        let mut message = Vec::new();
        field(&mut message, 1, &encode_range(group));
        let mut responses = self.channel.call_streaming("etcdserverpb.Watch/Watch", &message).await?.boxed();
        // The first response confirms the creation of the watch.
        responses.try_next().await?.context("etcd ended a watch")?;
        Ok(responses.map_ok(|response| grpc::count(&response, EVENTS_FIELD)).boxed())
    }
}
