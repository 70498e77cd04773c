//! Short text messages on a Unix socket, each with at most one file descriptor.

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage, SendFlags,
};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};

/// A longer message is truncated.
const MAX_TEXT_BYTES: usize = 4096;

/// A received message.
#[derive(Debug)]
pub struct Message {
    /// The text. It is empty at the end of a stream.
    pub text: String,
    /// The attached descriptor.
    pub descriptor: Option<OwnedFd>,
    /// The sender's PID according to the kernel, if the socket has `SO_PASSCRED`.
    pub sender: Option<u32>,
}

impl Message {
    /// Returns the value of the line `NAME=value`.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
    }
}

/// Sends a message on a connected socket.
pub fn send(socket: BorrowedFd<'_>, text: &str, descriptor: Option<BorrowedFd<'_>>) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if descriptor.is_some() {
        control.push(SendAncillaryMessage::ScmRights(descriptor.as_slice()));
    }
    let data = [IoSlice::new(text.as_bytes())];
    rustix::io::retry_on_intr(|| rustix::net::sendmsg(socket, &data, &mut control, SendFlags::NOSIGNAL))?;
    Ok(())
}

/// Receives a message. Its descriptor gets the lowest free number, and is close-on-exec.
pub fn receive(socket: BorrowedFd<'_>) -> io::Result<Message> {
    let mut text = [0; MAX_TEXT_BYTES];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1), ScmCredentials(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received =
        rustix::net::recvmsg(socket, &mut [IoSliceMut::new(&mut text)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let text = String::from_utf8_lossy(&text[..received.bytes]).into_owned();
    let mut message = Message { text, descriptor: None, sender: None };
    for item in control.drain() {
        match item {
            // `last` also closes any surplus descriptors.
            RecvAncillaryMessage::ScmRights(descriptors) => message.descriptor = descriptors.last(),
            RecvAncillaryMessage::ScmCredentials(sender) => message.sender = sender.pid.as_raw_pid().try_into().ok(),
            _ => {}
        }
    }
    Ok(message)
}
