//! The standard streams of a process.

use super::Container;
use super::log::Log;
use bytes::Bytes;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc};

const MAX_BUFFERED_CHUNKS: usize = 8;

#[derive(Clone)]
pub(crate) enum Input {
    Null,
    Pipe(Arc<Mutex<mpsc::Receiver<Bytes>>>),
}

impl Input {
    /// Returns the next chunk, or `None` at the end.
    pub(crate) async fn read(&self) -> Option<Bytes> {
        match self {
            Self::Null => None,
            Self::Pipe(receiver) => receiver.lock().await.recv().await,
        }
    }

    #[cfg(test)]
    pub(crate) async fn read_to_end(&self) -> Vec<u8> {
        let mut content = Vec::new();
        while let Some(chunk) = self.read().await {
            content.extend_from_slice(&chunk);
        }
        content
    }
}

#[derive(Clone)]
pub(crate) enum Output {
    Null,
    Log(Arc<Log>),
    Pipe(mpsc::Sender<Bytes>),
    /// Appends to the file with this absolute path.
    File(Arc<Container>, String),
}

impl Output {
    pub(crate) async fn write(&self, data: impl Into<Bytes>) -> io::Result<()> {
        let data = data.into();
        match self {
            _ if data.is_empty() => {}
            Self::Null => {}
            Self::Log(log) => log.append(&data),
            Self::Pipe(sender) => sender.send(data).await.map_err(|_| ErrorKind::BrokenPipe)?,
            Self::File(container, path) => container.files.append(path, data).await?,
        }
        Ok(())
    }
}

pub(crate) fn pipe() -> (Output, Input) {
    let (sender, receiver) = mpsc::channel(MAX_BUFFERED_CHUNKS);
    (Output::Pipe(sender), Input::Pipe(Arc::new(Mutex::new(receiver))))
}
