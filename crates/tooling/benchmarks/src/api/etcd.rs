//! Runs the benchmark's operations against etcd, with the key layout of kube-apiserver.

use super::backend::{Backend, ObjectKey};
use super::grpc::{self, Channel, append_field};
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

// Protobuf field numbers in etcd's request and response messages.
const KEY_FIELD: u8 = 1;
const RANGE_END_FIELD: u8 = 2;
const VALUE_FIELD: u8 = 2;
const CREATE_WATCH_FIELD: u8 = 1;
const EVENTS_FIELD: u64 = 11;

/// An etcd process that is killed on drop.
pub(crate) struct Process {
    child: Child,
    pub(super) address: SocketAddr,
    pub(super) credentials: Credentials,
}

impl Process {
    /// Starts a single-member etcd with its default durability, which fsyncs every write.
    pub(super) async fn start(program: &Path, data_dir: &Path) -> Result<Self> {
        let (address, peer_address) = (free_address()?, free_address()?);
        let (client_url, peer_url) = (format!("https://{address}"), format!("http://{peer_address}"));
        let credentials = Credentials::create(&data_dir.with_extension("credentials"))?;
        let child = Command::new(program)
            // An 8 GiB quota, so that etcd does not reject writes during the benchmark.
            .args(["--log-level", "error", "--quota-backend-bytes", "8589934592"])
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(["--initial-cluster", &format!("default={peer_url}"), "--client-cert-auth", "--data-dir"])
            .arg(data_dir)
            .arg("--trusted-ca-file")
            .arg(&credentials.ca_file)
            .arg("--cert-file")
            .arg(&credentials.certificate_file)
            .arg("--key-file")
            .arg(&credentials.key_file)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| format!("{} cannot be started", program.display()))?;
        let mut process = Self { child, address, credentials };
        let started = Instant::now();
        loop {
            if let Ok(etcd) = process.connect(Bytes::new()).await
                && etcd.get(ObjectKey { namespace: "none", index: 0 }).await.is_ok()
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

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Connects a client that writes `value` in every put.
    pub(super) async fn connect(&self, value: Bytes) -> Result<EtcdClient> {
        let tls = self.credentials.connector.clone();
        Ok(EtcdClient { channel: Channel::connect(self.address, &tls).await?, address: self.address, tls, value })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) fn free_address() -> Result<SocketAddr> {
    Ok(TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?)
}

/// A gRPC client of etcd.
pub(super) struct EtcdClient {
    channel: Channel,
    address: SocketAddr,
    tls: TlsConnector,
    /// The value that every put writes.
    value: Bytes,
}

fn namespace_prefix(namespace: &str) -> String {
    format!("/registry/configmaps/{namespace}/")
}

/// Encodes the `key` and `range_end` fields that select all objects in a namespace.
fn encode_range(namespace: &str) -> Vec<u8> {
    let (mut message, prefix) = (Vec::new(), namespace_prefix(namespace));
    append_field(&mut message, KEY_FIELD, prefix.as_bytes());
    // `0` follows `/` in ASCII, so this is the first key after the prefix.
    let range_end = format!("{}0", prefix.trim_end_matches('/'));
    append_field(&mut message, RANGE_END_FIELD, range_end.as_bytes());
    message
}

fn encode_key(key: ObjectKey<'_>) -> Vec<u8> {
    let mut message = Vec::new();
    append_field(
        &mut message,
        KEY_FIELD,
        format!("{}object-{:06}", namespace_prefix(key.namespace), key.index).as_bytes(),
    );
    message
}

#[async_trait]
impl Backend for EtcdClient {
    async fn create(&self, key: ObjectKey<'_>) -> Result<()> {
        let mut message = encode_key(key);
        append_field(&mut message, VALUE_FIELD, &self.value);
        self.channel.call("etcdserverpb.KV/Put", &message).await?;
        Ok(())
    }

    async fn update(&self, key: ObjectKey<'_>) -> Result<()> {
        self.create(key).await
    }

    async fn get(&self, key: ObjectKey<'_>) -> Result<usize> {
        self.channel.call("etcdserverpb.KV/Range", &encode_key(key)).await
    }

    async fn list(&self, namespace: &str) -> Result<usize> {
        self.channel.call("etcdserverpb.KV/Range", &encode_range(namespace)).await
    }

    async fn connect(&self) -> Result<Box<dyn Backend>> {
        let channel = Channel::connect(self.address, &self.tls).await?;
        Ok(Box::new(Self { channel, address: self.address, tls: self.tls.clone(), value: self.value.clone() }))
    }

    async fn watch(&self, namespace: &str) -> Result<BoxStream<'static, Result<usize>>> {
        let mut message = Vec::new();
        append_field(&mut message, CREATE_WATCH_FIELD, &encode_range(namespace));
        let mut responses = self.channel.call_streaming("etcdserverpb.Watch/Watch", &message).await?.boxed();
        // The first response confirms the creation of the watch.
        responses.try_next().await?.context("etcd closed the watch before confirming it")?;
        Ok(responses.map_ok(|response| grpc::count_fields(&response, EVENTS_FIELD)).boxed())
    }
}
