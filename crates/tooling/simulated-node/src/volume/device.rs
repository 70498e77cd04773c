//! The block device of a volume: an attached file, or a network block device.

use super::nbd::NetworkDisk;
use crate::machine::Guest;
use node_api::disk::DiskAddress;
use std::io::{self, ErrorKind, Read as _};
use std::sync::Arc;
use std::time::Duration;

/// QEMU pauses a VM while the host's disk is full, and then repeats the write.
const FULL_DISK_RETRY_DELAY: Duration = Duration::from_millis(200);

/// No operation is cancel safe.
pub(super) enum Device {
    Local {
        guest: Arc<Guest>,
        serial: String,
    },
    Network(NetworkDisk),
    /// A copy in memory, which can only be read.
    Image(Vec<u8>),
}

impl Device {
    pub(super) fn open(address: &DiskAddress, guest: &Arc<Guest>, gateway: Option<&links::Client>) -> io::Result<Self> {
        match (address, gateway) {
            (DiskAddress::Scsi { serial, .. }, _) => Ok(Self::Local { guest: guest.clone(), serial: serial.clone() }),
            (DiskAddress::Link { export }, Some(gateway)) => {
                Ok(Self::Network(NetworkDisk::connect(gateway.clone(), export.clone())))
            }
            _ => Err(io::Error::other("only rented nodes can use network disks")),
        }
    }

    pub(super) async fn read(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        match self {
            Self::Local { guest, serial } => guest.disks.read(serial, offset, buffer),
            Self::Network(disk) => disk.read(offset, buffer).await,
            Self::Image(image) => image.get(offset as usize..).unwrap_or_default().read_exact(buffer),
        }
    }

    /// The data is durable after the next [`flush`](Self::flush).
    pub(super) async fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        match self {
            Self::Local { guest, serial } => loop {
                match guest.disks.write(serial, offset, data) {
                    Err(error) if error.kind() == ErrorKind::StorageFull => {
                        tokio::time::sleep(FULL_DISK_RETRY_DELAY).await;
                    }
                    result => return result,
                }
            },
            Self::Network(disk) => disk.write(offset, data).await,
            Self::Image(_) => Err(ErrorKind::ReadOnlyFilesystem.into()),
        }
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Local { guest, serial } => guest.disks.flush(serial),
            Self::Network(disk) => disk.flush().await,
            Self::Image(_) => Ok(()),
        }
    }

    /// Completes when the server has detached a network disk. Unlike the others, this method is cancel safe.
    pub(super) async fn disconnected(&mut self) {
        match self {
            Self::Local { .. } | Self::Image(_) => std::future::pending().await,
            Self::Network(disk) => disk.disconnected().await,
        }
    }
}
