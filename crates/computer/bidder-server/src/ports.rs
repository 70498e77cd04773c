//! Saves the bidder's ports in `bidder.json`, so that they stay the same across restarts.
//!
//! A *bidder* is the server that rents out this host's VMs. The file also marks a state directory as a bidder's.

use anyhow::{Context, Result, ensure};
use durable_files::AtomicFile;
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use tokio::net::TcpListener;

pub(super) use server_base::ports::bind_preferred;

const FILE_NAME: &str = "bidder.json";
const FORMAT_VERSION: u32 = 1;
const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// The ports of the last run. 0 means that none has been chosen.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Ports {
    version: u32,
    /// The API that the VMs call.
    guest: u16,
    /// The operator's Kubernetes API.
    api: u16,
    /// The optional HTTP server that hosts the bidder's account and its public records.
    pub(super) repository: u16,
    /// The optional HTTP server behind the bidder's public URL.
    #[serde(default)]
    pub(super) public: u16,
    /// The status page.
    #[serde(default)]
    status: u16,
}

impl Ports {
    /// Fails if another kind of server keeps its state in `state_dir`. A bidder destroys every VM that it has not
    /// rented out, so it would destroy that server's VMs.
    pub(super) fn check_owner(state_dir: &Path) -> Result<()> {
        let exists = |name: &str| state_dir.join(name).try_exists();
        ensure!(
            exists(FILE_NAME)? || !exists("store")? && !exists("machines")?,
            "{} holds the state of another server; give the bidder its own --state-dir (with `service run`, its own --state)",
            state_dir.display()
        );
        Ok(())
    }

    /// Reads the file, and creates it if it is missing. The caller has [checked the owner](Self::check_owner).
    pub(super) fn load_or_create(state_dir: &Path) -> Result<Self> {
        let path = state_dir.join(FILE_NAME);
        if !path.try_exists()? {
            Self { version: FORMAT_VERSION, ..Self::default() }.save(state_dir)?;
        }
        let bytes = std::fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let ports = serde_json::from_slice::<Self>(&bytes).ok().filter(|ports| ports.version == FORMAT_VERSION);
        ports.with_context(|| format!("{} is damaged or from a newer version; restore it, or upgrade", path.display()))
    }

    pub(super) fn save(&self, state_dir: &Path) -> Result<()> {
        Ok(AtomicFile::new(state_dir.join(FILE_NAME)).write_if_changed(serde_json::to_string_pretty(self)?)?)
    }

    /// The port cannot change while VMs exist, because it is in their boot settings and egress filters.
    pub(super) fn bind_guest_port(&mut self, has_vms: bool) -> Result<TcpListener> {
        if !has_vms {
            return bind_preferred(LOOPBACK, &mut self.guest);
        }
        socket_handover::bind((LOOPBACK, self.guest).into()).with_context(|| {
            format!("cannot listen on {LOOPBACK}:{}, to which this bidder's VMs connect; free the port", self.guest)
        })
    }

    pub(super) fn bind_status_port(&mut self, configured: Option<u16>) -> Result<TcpListener> {
        let Some(port) = configured.filter(|port| *port != 0) else {
            return bind_preferred(LOOPBACK, &mut self.status);
        };
        socket_handover::bind((LOOPBACK, port).into())
            .with_context(|| format!("cannot listen on {LOOPBACK}:{port}; free the port, or change --status-port"))
    }

    pub(super) fn bind_api_port(&mut self) -> Result<TcpListener> {
        bind_preferred(LOOPBACK, &mut self.api)
    }
}
