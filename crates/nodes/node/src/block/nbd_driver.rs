//! Configures the kernel's network block device (NBD) driver through generic netlink. The constants are from
//! `linux/genetlink.h`, `linux/nbd-netlink.h` and `linux/nbd.h`.

use crate::boot::modules::Modules;
use crate::net::netlink::{Message, flag, parse_ack};
use netlink_packet_core::NlasIterator;
use netlink_sys::{Socket, SocketAddr};
use remote_disks::{ExportInfo, MAX_PAYLOAD_BYTES};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::{fs, io};

const GENL_ID_CTRL: u16 = 16;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;

const NBD_CMD_CONNECT: u8 = 1;
const NBD_CMD_DISCONNECT: u8 = 2;
const NBD_CMD_RECONFIGURE: u8 = 3;
const NBD_ATTR_INDEX: u16 = 1;
const NBD_ATTR_SIZE_BYTES: u16 = 2;
const NBD_ATTR_TIMEOUT: u16 = 4;
const NBD_ATTR_SERVER_FLAGS: u16 = 5;
const NBD_ATTR_SOCKETS: u16 = 7;
const NBD_SOCK_ITEM: u16 = 1;
const NBD_SOCK_FD: u16 = 1;
const NBD_FLAG_HAS_FLAGS: u64 = 1;
const NBD_FLAG_READ_ONLY: u64 = 1 << 1;
const NBD_FLAG_SEND_FLUSH: u64 = 1 << 2;
const NBD_FLAG_SEND_FUA: u64 = 1 << 3;
const NBD_FLAG_SEND_TRIM: u64 = 1 << 5;

/// Requests wait for the end of an outage instead of failing.
const NO_TIMEOUT: u64 = 0;
/// The combined size of the netlink and generic netlink headers.
const HEADERS_BYTES: usize = 20;

/// A connected device, `/dev/nbd<index>`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Device {
    index: u32,
}

impl Device {
    /// Allocates a device that sends its requests to `socket`. A writable one has a write cache, so it sends flushes.
    pub(super) fn connect(socket: &UnixStream, info: ExportInfo) -> io::Result<Self> {
        let writable_flags = NBD_FLAG_SEND_FLUSH | NBD_FLAG_SEND_FUA | NBD_FLAG_SEND_TRIM;
        let flags = NBD_FLAG_HAS_FLAGS | if info.read_only { NBD_FLAG_READ_ONLY } else { writable_flags };
        let mut request = new_request(nbd_family()?, NBD_CMD_CONNECT);
        request.attribute(NBD_ATTR_SIZE_BYTES, &info.size_bytes.to_ne_bytes());
        request.attribute(NBD_ATTR_TIMEOUT, &NO_TIMEOUT.to_ne_bytes());
        request.attribute(NBD_ATTR_SERVER_FLAGS, &flags.to_ne_bytes());
        request.nested(NBD_ATTR_SOCKETS, |sockets| {
            sockets.nested(NBD_SOCK_ITEM, |item| {
                item.attribute(NBD_SOCK_FD, &socket.as_raw_fd().to_ne_bytes());
            });
        });
        let index = u32::from_ne_bytes(find_attribute(&send(request)?, NBD_ATTR_INDEX)?);
        fs::write(format!("/sys/block/nbd{index}/queue/max_sectors_kb"), (MAX_PAYLOAD_BYTES / 1024).to_string())?;
        // Without flushes, `fsync` would return while the data is only in this node's memory.
        if !info.read_only && fs::read_to_string(format!("/sys/block/nbd{index}/queue/write_cache"))? != "write back\n"
        {
            Self { index }.disconnect()?;
            return Err(io::Error::other("this node's NBD driver sends no flushes; rent from another bidder"));
        }
        Ok(Self { index })
    }

    pub(super) fn path(self) -> PathBuf {
        format!("/dev/nbd{}", self.index).into()
    }

    /// Sets how much the kernel reads ahead of a sequential read, and around a page fault. Applies to the files that are
    /// opened afterwards.
    pub(super) fn set_read_ahead(self, size_bytes: u64) -> io::Result<()> {
        fs::write(format!("/sys/block/nbd{}/queue/read_ahead_kb", self.index), (size_bytes / 1024).to_string())
    }

    pub(super) fn resize(self, size_bytes: u64) -> io::Result<()> {
        let mut request = new_request(nbd_family()?, NBD_CMD_RECONFIGURE);
        request.native_u32(NBD_ATTR_INDEX, self.index).attribute(NBD_ATTR_SIZE_BYTES, &size_bytes.to_ne_bytes());
        send(request).map(drop)
    }

    pub(super) fn disconnect(self) -> io::Result<()> {
        let mut request = new_request(nbd_family()?, NBD_CMD_DISCONNECT);
        request.native_u32(NBD_ATTR_INDEX, self.index);
        send(request).map(drop)
    }
}

/// Whether the kernel has NBD.
pub(crate) fn has_nbd() -> bool {
    nbd_family().is_ok()
}

/// Loads the driver, and returns the ID of its generic netlink family.
fn nbd_family() -> io::Result<u16> {
    if let Err(error) = Modules::system().load("nbd") {
        tracing::debug!(%error, "cannot load the NBD modules; they may be built in");
    }
    let mut request = new_request(GENL_ID_CTRL, CTRL_CMD_GETFAMILY);
    request.string(CTRL_ATTR_FAMILY_NAME, "nbd");
    let response = send(request).map_err(|error| {
        io::Error::other(format!(
            "this node's kernel has no NBD driver ({error}); rent from another bidder to use volumes"
        ))
    })?;
    find_attribute(&response, CTRL_ATTR_FAMILY_ID).map(u16::from_ne_bytes)
}

fn new_request(family: u16, command: u8) -> Message {
    const VERSION: u8 = 1;
    let mut request = Message::new(family, flag::ACK);
    request.raw(&[command, VERSION, 0, 0]);
    request
}

/// Sends a request. Returns the message that precedes the acknowledgement, or an empty vector if there is none.
fn send(request: Message) -> io::Result<Vec<u8>> {
    const SEQUENCE: u32 = 1;
    let socket = Socket::new(libc::NETLINK_GENERIC)?;
    socket.send_to(&request.finish(SEQUENCE), &SocketAddr::new(0, 0), 0)?;
    let mut response = Vec::new();
    loop {
        let (datagram, _) = socket.recv_from_full()?;
        match parse_ack(&datagram, SEQUENCE) {
            Some(result) => return result.map(|()| response),
            None => response = datagram,
        }
    }
}

fn find_attribute<const LENGTH: usize>(response: &[u8], kind: u16) -> io::Result<[u8; LENGTH]> {
    let mut attributes =
        NlasIterator::new(response.get(HEADERS_BYTES..).unwrap_or_default()).map_err(io::Error::other)?;
    let value =
        attributes.find(|attribute| attribute.kind() == kind).and_then(|attribute| attribute.value().try_into().ok());
    value.ok_or_else(|| io::Error::other(format!("the kernel's response has no attribute {kind}")))
}
