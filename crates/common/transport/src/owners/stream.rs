//! Forwards a byte stream to the owner of a cluster.
//!
//! The stream starts with the cluster's name and a note for the service. The receiver responds with one byte if it owns
//! the cluster. Until then, the sender has passed on nothing of its client, and can try another replica.

use super::{Attempts, Error, Location, Owners, Pending};
use crate::tcp::Stream;
use runtime::Shutdown;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::time::{Instant, Sleep};

/// How long the sender may take to name the cluster.
const PREAMBLE_TIMEOUT: Duration = Duration::from_secs(10);
/// A stream to a former owner fails after this time without data, because a frozen process closes nothing.
pub(super) const FORMER_OWNER_TIMEOUT: Duration = Duration::from_secs(3);

/// Opens a stream to a service of the cluster's owner, which calls [`accept`]. Returns `None` if this replica is the
/// owner, or becomes it.
///
/// # Errors
/// If no owner accepts the stream in time.
pub async fn open(
    owners: &dyn Owners,
    service: &'static str,
    cluster: &str,
    note: &str,
    client: IpAddr,
) -> Result<Option<Box<dyn Stream>>, Error> {
    let attempts = Attempts::start();
    loop {
        match owners.locate(cluster) {
            Location::Local => return Ok(None),
            Location::Remote { address, ended } => {
                let connect = async {
                    let mut stream = owners.connect(&address, service, client).await?;
                    stream.write_all(&[encode(cluster)?, encode(note)?].concat()).await?;
                    stream.flush().await?;
                    stream.read_u8().await?;
                    Ok(stream)
                };
                if let Some(stream) = attempts.connect(&ended, connect).await {
                    return Ok(Some(Box::new(OwnerStream::new(stream, ended))));
                }
            }
            Location::Unknown => {}
        }
        attempts.pause().await?;
    }
}

/// Accepts a stream from [`open`], and returns its cluster and its note.
///
/// # Errors
/// If the stream fails, or this replica does not own the cluster. The caller then drops the stream.
pub async fn accept(owners: &dyn Owners, stream: &mut impl Stream) -> io::Result<(String, String)> {
    let read_preamble = async { io::Result::Ok((decode(stream).await?, decode(stream).await?)) };
    let (cluster, note) = tokio::time::timeout(PREAMBLE_TIMEOUT, read_preamble).await??;
    if !owners.is_local(&cluster) {
        return Err(io::Error::other(format!("this replica does not own {cluster}")));
    }
    stream.write_u8(1).await?;
    stream.flush().await?;
    Ok((cluster, note))
}

fn encode(text: &str) -> io::Result<Vec<u8>> {
    let length = u16::try_from(text.len()).map_err(io::Error::other)?;
    Ok([&length.to_be_bytes()[..], text.as_bytes()].concat())
}

async fn decode(stream: &mut impl Stream) -> io::Result<String> {
    let mut bytes = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut bytes).await?;
    String::from_utf8(bytes).map_err(io::Error::other)
}

/// A stream to an owner. Once that replica has lost the cluster, reading fails after [`FORMER_OWNER_TIMEOUT`] without
/// data.
pub(super) struct OwnerStream {
    inner: Box<dyn Stream>,
    state: Ownership,
}

enum Ownership {
    /// The future completes when the replica loses the cluster.
    Current(Pending<'static, ()>),
    Former(Pin<Box<Sleep>>),
}

impl OwnerStream {
    pub(super) fn new(inner: Box<dyn Stream>, ended: Shutdown) -> Self {
        Self { inner, state: Ownership::Current(Box::pin(async move { ended.triggered().await })) }
    }
}

impl AsyncRead for OwnerStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if let Poll::Ready(result) = Pin::new(&mut self.inner).poll_read(cx, buffer) {
            if let Ownership::Former(deadline) = &mut self.state {
                deadline.as_mut().reset(Instant::now() + FORMER_OWNER_TIMEOUT);
            }
            return Poll::Ready(result);
        }
        loop {
            match &mut self.state {
                Ownership::Current(ended) => ready!(ended.as_mut().poll(cx)),
                Ownership::Former(deadline) => {
                    ready!(deadline.as_mut().poll(cx));
                    let message = "the cluster has moved to another replica";
                    return Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)));
                }
            }
            self.state = Ownership::Former(Box::pin(tokio::time::sleep(FORMER_OWNER_TIMEOUT)));
        }
    }
}

impl AsyncWrite for OwnerStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.inner).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}
