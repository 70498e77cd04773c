//! Passes a pseudoterminal master from a container process to the agent, and wraps it for async I/O.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use rustix::io::Errno;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};
use tokio::io::{AsyncRead, ReadBuf};
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};

/// Sends a terminal over a connection.
pub(super) fn send_terminal(stream: &std::os::unix::net::UnixStream, terminal: &OwnedFd) -> io::Result<()> {
    let mut ancillary_storage = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = SendAncillaryBuffer::new(&mut ancillary_storage);
    let descriptors = [terminal.as_fd()];
    ancillary.push(SendAncillaryMessage::ScmRights(&descriptors));
    // Ancillary data needs at least one byte of payload.
    rustix::net::sendmsg(stream, &[io::IoSlice::new(&[0])], &mut ancillary, SendFlags::empty())?;
    Ok(())
}

/// Waits for a connection and for the terminal that is sent over it.
pub(super) async fn receive_terminal(listener: &UnixListener) -> io::Result<OwnedFd> {
    let (stream, _) = listener.accept().await?;
    loop {
        stream.readable().await?;
        match stream.try_io(tokio::io::Interest::READABLE, || receive_descriptor(&stream)) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            result => return result,
        }
    }
}

fn receive_descriptor(stream: &UnixStream) -> io::Result<OwnedFd> {
    let mut ancillary_storage = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut ancillary_storage);
    let mut byte = [0];
    let mut buffers = [io::IoSliceMut::new(&mut byte)];
    rustix::net::recvmsg(stream, &mut buffers, &mut ancillary, RecvFlags::CMSG_CLOEXEC)?;
    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(mut descriptors) = message
            && let Some(descriptor) = descriptors.next()
        {
            return Ok(descriptor);
        }
    }
    Err(io::Error::new(io::ErrorKind::InvalidData, "the shim sent no terminal"))
}

/// Wraps a terminal in tokio's pipe types, which work with any pollable descriptor.
pub(super) fn async_streams(terminal: &OwnedFd) -> io::Result<(PtyReader, pipe::Sender)> {
    rustix::io::ioctl_fionbio(terminal, true)?;
    let reader = pipe::Receiver::from_owned_fd_unchecked(terminal.try_clone()?)?;
    let writer = pipe::Sender::from_owned_fd_unchecked(terminal.try_clone()?)?;
    Ok((PtyReader(reader), writer))
}

/// Reads the output of a terminal.
pub(super) struct PtyReader(pipe::Receiver);

impl AsyncRead for PtyReader {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match ready!(Pin::new(&mut self.0).poll_read(context, buffer)) {
            // EIO means that the last process has closed the terminal, so treat it as EOF.
            Err(error) if error.raw_os_error() == Some(Errno::IO.raw_os_error()) => Poll::Ready(Ok(())),
            result => Poll::Ready(result),
        }
    }
}
