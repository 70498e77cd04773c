//! Network block devices (NBD) for the disks that the control plane serves from another host. Every function blocks.
//!
//! The kernel sends its requests to a local socket, and a task forwards them over the node's encrypted connection to the
//! control plane. A secret token identifies each disk.

use super::nbd_driver::Device;
use parking_lot::{Mutex, MutexGuard};
use remote_disks::{ALPN, ExportInfo, client};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The kernel throttles writers at this much unwritten data, so that flushing a volume is quick even on a slow network.
const MAX_DIRTY_BYTES: u64 = 16 << 20;
/// A starting program waits one round trip for each page fault outside the data that has been read. A larger value saves
/// little more, and volumes share the link.
const IMAGE_READ_AHEAD_BYTES: u64 = 1 << 20;
/// The kernel's default. The server executes a volume's requests in order, so a commit waits behind read-ahead.
const VOLUME_READ_AHEAD_BYTES: u64 = 128 << 10;

static DISKS_BY_TOKEN: Mutex<BTreeMap<String, Disk>> = Mutex::new(BTreeMap::new());
static IMAGE_CACHE: LazyLock<client::BlockCache> = LazyLock::new(client::BlockCache::default);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Content {
    Image,
    Volume,
}

struct Disk {
    device: Device,
    is_writable: bool,
    forwarder: AbortHandle,
}

/// Connects a device to a disk, unless it has one, and returns the device file.
pub(super) fn open(token: &str, content: Content) -> io::Result<PathBuf> {
    if let Some(disk) = disks().get(token) {
        return Ok(disk.device.path());
    }
    let (server, runtime) = server_connection()?;
    let info = fetch_info(token)?;
    if !info.read_only {
        std::fs::write("/proc/sys/vm/dirty_bytes", MAX_DIRTY_BYTES.to_string())?;
    }
    let (kernel_end, agent_end) = UnixStream::pair()?;
    agent_end.set_nonblocking(true)?;
    let task_token = token.to_owned();
    let forwarder = runtime.spawn(async move {
        let forward = async {
            let kernel = tokio::net::UnixStream::from_std(agent_end)?;
            let mode = if content == Content::Image {
                client::Mode::Image { size_bytes: info.size_bytes, cache: IMAGE_CACHE.clone() }
            } else if info.read_only {
                client::Mode::WriteThrough
            } else {
                client::Mode::WriteBack
            };
            client::forward_over_link(kernel, &task_token, mode, server).await
        };
        if let Err(error) = forward.await {
            tracing::warn!(%error, "a network disk has failed");
        }
    });
    let forwarder = forwarder.abort_handle();
    let device = Device::connect(&kernel_end, info).inspect_err(|_| forwarder.abort())?;
    // The kernel reuses devices, so a volume could otherwise inherit the setting of an image.
    let read_ahead_bytes = match content {
        Content::Image => IMAGE_READ_AHEAD_BYTES,
        Content::Volume => VOLUME_READ_AHEAD_BYTES,
    };
    if let Err(error) = device.set_read_ahead(read_ahead_bytes) {
        tracing::warn!(%error, "cannot set the read-ahead of a network disk");
    }
    disks().insert(token.to_owned(), Disk { device, is_writable: !info.read_only, forwarder });
    Ok(device.path())
}

pub(super) fn rescan(token: &str) -> io::Result<()> {
    let device = disks().get(token).map(|disk| disk.device);
    let device = device.ok_or_else(|| io::Error::other("the network disk is not connected"))?;
    device.resize(fetch_info(token)?.size_bytes)
}

/// Flushes a disk, and disconnects its device even if that fails.
pub(super) fn close(token: &str) -> io::Result<()> {
    let Some(Disk { device, is_writable, forwarder }) = disks().remove(token) else { return Ok(()) };
    let flushed = if is_writable { File::open(device.path()).and_then(|file| file.sync_all()) } else { Ok(()) };
    let disconnected = device.disconnect();
    // A task that is reconnecting must not resend old writes after the disk has been opened again.
    forwarder.abort();
    flushed.and(disconnected)
}

/// Asks the server for the size of a disk. A forwarding task of that disk has to reconnect afterwards.
fn fetch_info(token: &str) -> io::Result<ExportInfo> {
    let (server, runtime) = server_connection()?;
    let handshake = async { client::handshake(&mut server.open(ALPN).await?, token).await };
    let info = runtime.block_on(async { tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await })??;
    info.ok_or_else(|| io::Error::other("the control plane has detached the disk"))
}

/// The client for the control plane, and the runtime that drives its connections.
fn server_connection() -> io::Result<(&'static links::Client, &'static Handle)> {
    let connection = crate::link::current().and_then(|link| Some((link.gateway.as_ref()?, &link.runtime)));
    connection.ok_or_else(|| io::Error::other("only rented nodes can use network disks"))
}

fn disks() -> MutexGuard<'static, BTreeMap<String, Disk>> {
    DISKS_BY_TOKEN.lock()
}
