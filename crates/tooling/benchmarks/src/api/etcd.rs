//! etcd as a subject: the same bytes under keys as Kubernetes would choose them.

use super::grpc::{self, Channel, field};
use super::subject::{Place, Subject};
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

const START: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(20);

/// A process that ends with the benchmark.
pub(super) struct Process {
    child: Child,
    address: SocketAddr,
    credentials: Credentials,
}

impl Process {
    /// Starts etcd as it is by default: alone, every write synchronised.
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
            .arg(&credentials.authority)
            .arg("--cert-file")
            .arg(&credentials.certificate)
            .arg("--key-file")
            .arg(&credentials.key)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .with_context(|| format!("{} cannot be started", program.display()))?;
        let mut process = Self { child, address, credentials };
        let begin = Instant::now();
        loop {
            if let Ok(etcd) = process.subject(Bytes::new()).await
                && etcd.get(Place { group: "none", name: 0 }).await.is_ok()
            {
                return Ok(process);
            }
            if let Some(status) = process.child.try_wait()? {
                bail!("etcd ended: {status}");
            }
            if begin.elapsed() > START {
                bail!("etcd is not up after {START:?}");
            }
            tokio::time::sleep(POLL).await;
        }
    }

    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    /// A connection that writes `value` each time.
    pub(super) async fn subject(&self, value: Bytes) -> Result<Etcd> {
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

/// A message whose first fields are a key and the end of its range.
fn range(group: &str) -> Vec<u8> {
    let (mut message, mut end) = (Vec::new(), prefix(group));
    field(&mut message, 1, end.as_bytes());
    // The first key behind the prefix: a slash is followed by a zero.
    end.pop();
    end.push('0');
    field(&mut message, 2, end.as_bytes());
    message
}

fn key(place: Place<'_>) -> Vec<u8> {
    let mut message = Vec::new();
    field(&mut message, 1, format!("{}object-{:06}", prefix(place.group), place.name).as_bytes());
    message
}

#[async_trait]
impl Subject for Etcd {
    async fn create(&self, place: Place<'_>) -> Result<()> {
        let mut message = key(place);
        field(&mut message, 2, &self.value);
        self.channel.call("etcdserverpb.KV/Put", &message).await?;
        Ok(())
    }

    async fn update(&self, place: Place<'_>) -> Result<()> {
        self.create(place).await
    }

    async fn get(&self, place: Place<'_>) -> Result<usize> {
        self.channel.call("etcdserverpb.KV/Range", &key(place)).await
    }

    async fn list(&self, group: &str) -> Result<usize> {
        self.channel.call("etcdserverpb.KV/Range", &range(group)).await
    }

    async fn connect(&self) -> Result<Box<dyn Subject>> {
        let channel = Channel::connect(self.address, &self.tls).await?;
        Ok(Box::new(Self { channel, address: self.address, tls: self.tls.clone(), value: self.value.clone() }))
    }

    async fn watch(&self, group: &str) -> Result<BoxStream<'static, Result<usize>>> {
        const EVENTS: u64 = 11;
        let mut message = Vec::new();
        field(&mut message, 1, &range(group));
        let mut answers = self.channel.follow("etcdserverpb.Watch/Watch", &message).await?.boxed();
        // The first answer says that the watch has begun.
        answers.try_next().await?.context("etcd ended a watch")?;
        Ok(answers.map_ok(|answer| grpc::count(&answer, EVENTS)).boxed())
    }
}
