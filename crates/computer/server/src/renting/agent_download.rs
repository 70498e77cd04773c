//! Serves the node agents to the remote VMs that boot an ordinary cloud image. The URL contains the agent's digest.

use crate::components::Core;
use crate::config::Config;
use anyhow::{Context, Result, ensure};
use atproto::http::origin;
use axum::Router;
use axum::body::Body;
use axum::routing::get;
use compute_api::Architecture;
use http::header;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

const CHUNK_BYTES: usize = 64 << 10;

/// The agents that remote VMs can download.
pub(crate) struct Downloads {
    agents: Vec<AgentDownload>,
    /// The origin at which they reach the gateway.
    origin: String,
}

impl Downloads {
    pub(crate) async fn open(core: &Core, gateway: &gateway::Options) -> Result<Self> {
        let config = core.config.clone();
        let local_agent = core.nodes.agent.clone();
        let agents = runtime::spawn_blocking(move || open_all(&config, &local_agent)).await??;
        Ok(Self { agents, origin: origin(core.config.renting.agent_url.as_ref().unwrap_or(&gateway.public_url)) })
    }

    /// The first has the architecture of the local nodes.
    pub(crate) fn agents(&self) -> Vec<requester::Agent> {
        self.agents.iter().map(|agent| agent.describe(&self.origin)).collect()
    }

    pub(crate) fn router(&self) -> Router {
        self.agents.iter().map(AgentDownload::router).fold(Router::new(), Router::merge)
    }
}

pub(super) struct AgentDownload {
    /// The file stays open, so that replacing it on disk does not change the download.
    file: Arc<File>,
    length: usize,
    sha256: String,
    architecture: Architecture,
}

/// Opens one agent for each architecture that has one, starting with `local_agent`. This function blocks.
fn open_all(config: &Config, local_agent: &Path) -> Result<Vec<AgentDownload>> {
    let local = AgentDownload::open(local_agent, Some(config.machines.architecture)).context("invalid --agent")?;
    let mut agents = vec![local];
    let has_agent =
        |agents: &[AgentDownload], architecture| agents.iter().any(|agent| agent.architecture == architecture);
    if let Some(path) = &config.renting.foreign_agent {
        agents.push(open_foreign(path, config.machines.architecture)?);
    }
    for architecture in Architecture::ALL.iter().copied() {
        if !has_agent(&agents, architecture)
            && let Some(path) = config.machines.agent.extract_embedded(&config.cache_dir, architecture)
        {
            // A full disk must not keep the server from starting.
            match AgentDownload::open(&path, None) {
                Ok(agent) => agents.push(agent),
                Err(error) => tracing::warn!("cannot rent {architecture} nodes: {error:#}"),
            }
        }
    }
    Ok(agents)
}

/// Opens the agent that `--market-foreign-agent` names. This function blocks.
pub(super) fn open_foreign(path: &Path, local_architecture: Architecture) -> Result<AgentDownload> {
    let agent = AgentDownload::open(path, None).context("invalid --market-foreign-agent")?;
    ensure!(
        agent.architecture != local_architecture,
        "--market-foreign-agent {} is a second agent for {local_architecture}; pass one for another architecture",
        path.display()
    );
    Ok(agent)
}

impl AgentDownload {
    /// Opens and hashes the agent. Without an `architecture`, the file's header must state one.
    fn open(path: &Path, architecture: Option<Architecture>) -> Result<Self> {
        let mut content = Vec::new();
        let file = File::open(path)
            .and_then(|mut file| file.read_to_end(&mut content).map(|_| file))
            .with_context(|| format!("cannot read the node agent {}", path.display()))?;
        let sha256 = data_encoding::HEXLOWER.encode(&atproto::sha256(&content));
        let actual = Architecture::from_elf(&content);
        if let (Some(expected), Some(actual)) = (architecture, actual) {
            ensure!(
                actual == expected,
                "the node agent {} is for {actual}, but the guests are {expected}",
                path.display()
            );
        }
        let architecture = architecture
            .or(actual)
            .with_context(|| format!("{} is not an amd64 or arm64 executable", path.display()))?;
        Ok(Self { file: Arc::new(file), length: content.len(), sha256, architecture })
    }

    /// Describes the download from a gateway with this origin.
    fn describe(&self, origin: &str) -> requester::Agent {
        requester::Agent::new(self.architecture, format!("{origin}{}", self.url_path()), self.sha256.clone())
    }

    fn url_path(&self) -> String {
        format!("{}{}/socialweb-node", gateway::AGENT_PATH, self.sha256)
    }

    fn router(&self) -> Router {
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
