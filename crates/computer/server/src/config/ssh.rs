//! The configuration of the SSH gateway.

use anyhow::{Context, Result};
use applications::{Link, names};
use async_trait::async_trait;
use atproto::http::origin;
use atproto::{AtIdentifier, Did, HttpClient, Resolver, ResolverOptions, Url};
use durable_files::AtomicFile;
use market::Repository;
use runtime::TaskSet;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use server_base::files::tolerate_full_disk;
use ssh_gateway::{HostKey, MarketVms, keys};
use std::net::SocketAddr;
use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use vault::Vault;

/// The configuration of the SSH gateway.
#[derive(Clone)]
pub struct SshConfig {
    /// The address to listen on. Port 0 is the port of the last run, or else a free one.
    pub listen: SocketAddr,
    /// The host that the console shows. The default is that of the gateway.
    pub public_host: Option<String>,
    /// The port that the console shows. The default is that of `listen`.
    pub public_port: Option<u16>,
    /// The number of CPUs of each VM.
    pub vm_cpus: Option<u32>,
    /// The memory of each VM.
    pub vm_memory_mib: Option<u32>,
    /// The maximum duration of a session.
    pub session_lifetime: Duration,
    /// How long a named VM is kept without a session.
    pub idle_timeout: Duration,
    /// How long a VM is kept after a session that sets `LC_KEEP_VM`.
    pub keep_duration: Duration,
}

