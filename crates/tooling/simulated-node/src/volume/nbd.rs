//! Takes the place of the kernel's NBD driver. It sends one request at a time to the agent's own forwarder,
//! [`remote_disks::client`], which caches the writes and reconnects.

use bytes::BufMut;
use remote_disks::client;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::task::JoinHandle;

const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;
const COMMAND_READ: u16 = 0;
const COMMAND_WRITE: u16 = 1;
const COMMAND_FLUSH: u16 = 3;

pub(super) struct NetworkDisk {
    stream: DuplexStream,
    last_cookie: u64,
    forwarder: JoinHandle<()>,
}

impl NetworkDisk {
    pub(super) fn connect(gateway: links::Client, export: String) -> Self {
        let (stream, forwarder_end) = tokio::io::duplex(remote_disks::MAX_PAYLOAD_BYTES);
        let forwarder = runtime::spawn(async move {
            if let Err(error) =
                client::forward_over_link(forwarder_end, &export, client::Mode::WriteBack, &gateway).await
            {
                tracing::info!(%error, "a network disk of a simulated node has failed");
            }
        });
        Self { stream, last_cookie: 0, forwarder }
    }

    pub(super) async fn read(&mut self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.request(COMMAND_READ, offset, buffer.len(), &[]).await?;
        self.stream.read_exact(buffer).await.map(drop)
    }

    pub(super) async fn write(&mut self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.request(COMMAND_WRITE, offset, data.len(), data).await
    }

    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.request(COMMAND_FLUSH, 0, 0, &[]).await
    }

    /// Completes when the forwarder has exited. It sends nothing between requests.
    pub(super) async fn disconnected(&mut self) {
        let _ = self.stream.read(&mut [0]).await;
    }

    /// Sends a request, and reads the header of its reply.
    async fn request(&mut self, command: u16, offset: u64, length: usize, payload: &[u8]) -> io::Result<()> {
        self.last_cookie += 1;
        let mut request = Vec::new();
        request.put_u32(REQUEST_MAGIC);
        request.put_u16(0);
        request.put_u16(command);
        request.put_u64(self.last_cookie);
        request.put_u64(offset);
        request.put_u32(length.try_into().map_err(io::Error::other)?);
        request.put_slice(payload);
        self.stream.write_all(&request).await?;
        let magic = self.stream.read_u32().await?;
        let errno = self.stream.read_i32().await?;
        let cookie = self.stream.read_u64().await?;
        if magic != REPLY_MAGIC || cookie != self.last_cookie {
            return Err(io::Error::other("the NBD reply does not match the request"));
        }
        if errno == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(errno)) }
    }
}

impl Drop for NetworkDisk {
    fn drop(&mut self) {
        // A forwarder that is reconnecting must not resend old writes after the disk has been opened again.
        self.forwarder.abort();
    }
}
