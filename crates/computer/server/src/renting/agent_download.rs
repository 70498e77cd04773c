//! Serves the node agent to rented VMs that boot an ordinary cloud image. The URL contains the agent's digest.

use anyhow::{Context, Result};
use axum::Router;
use axum::body::Body;
use axum::routing::get;
use http::header;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

const CHUNK_BYTES: usize = 64 << 10;

pub(super) struct AgentDownload {
    /// The file stays open, so that replacing it on disk does not change the download.
    file: Arc<File>,
    length: usize,
    pub(super) sha256: String,
}

impl AgentDownload {
    /// Opens and hashes the agent. This function blocks.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let mut content = Vec::new();
        let file = File::open(path)
            .and_then(|mut file| file.read_to_end(&mut content).map(|_| file))
            .with_context(|| format!("cannot read the node agent {}; pass --agent", path.display()))?;
        let sha256 = data_encoding::HEXLOWER.encode(&atproto::sha256(&content));
        Ok(Self { file: Arc::new(file), length: content.len(), sha256 })
    }

    pub(super) fn url_path(&self) -> String {
        format!("{}{}/socialweb-node", gateway::AGENT_PATH, self.sha256)
    }

    pub(super) fn router(&self) -> Router {
        let file = self.file.clone();
        let headers = [
            (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
            (header::CONTENT_LENGTH, self.length.to_string()),
            (header::CACHE_CONTROL, "public, max-age=31536000, immutable".to_owned()),
        ];
        let download = move || async move {
            let chunks = futures_util::stream::try_unfold(0, move |offset| read_chunk(file.clone(), offset));
            (headers, Body::from_stream(chunks))
        };
        Router::new().route(&self.url_path(), get(download))
    }
}

/// Returns the chunk at `offset` and the next offset, or `None` at the end of the file.
async fn read_chunk(file: Arc<File>, offset: u64) -> io::Result<Option<(Vec<u8>, u64)>> {
    let read = move || {
        let mut chunk = vec![0; CHUNK_BYTES];
        let length = file.read_at(&mut chunk, offset)?;
        chunk.truncate(length);
        Ok((length > 0).then_some((chunk, offset + length as u64)))
    };
    runtime::spawn_blocking(read).await.map_err(io::Error::other)?
}
