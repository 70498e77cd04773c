//! Messages on a stream between replicas. Each is preceded by its length.

use super::PeerStream;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::io::{self, ErrorKind};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const MAX_MESSAGE_BYTES: u32 = 4 << 20;

/// Sends a message as JSON.
pub async fn send(stream: &mut PeerStream, message: &(impl Serialize + Sync)) -> io::Result<()> {
    write_message(stream, &serde_json::to_vec(message)?).await
}

/// Receives a message of [`send`].
pub async fn receive<T: DeserializeOwned>(stream: &mut PeerStream) -> io::Result<T> {
    Ok(serde_json::from_slice(&read_message(stream).await?)?)
}

pub(super) async fn write_message(stream: &mut PeerStream, message: &[u8]) -> io::Result<()> {
    let length = u32::try_from(message.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], message].concat()).await?;
    stream.flush().await
}

pub(super) async fn read_message(stream: &mut PeerStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u32().await?;
    if length > MAX_MESSAGE_BYTES {
        return Err(io::Error::new(ErrorKind::InvalidData, "the message is too long"));
    }
    let mut message = vec![0; length as usize];
    stream.read_exact(&mut message).await?;
    Ok(message)
}
