//! Installs the guest tools that the bidder's operator has pinned.

use crate::{Agent, files};
use data_encoding::HEXLOWER;
use durable_files::AtomicFile;
use market_protocol::guest_tools::{CHUNK_BYTES, Download};
use ring::digest::{Context, SHA256};
use runtime::BoxError;
use std::io;

const PROGRAM_DIRECTORY: &str = "/usr/local/bin";
/// Exists once all tools are installed.
const INSTALLED_PATH: &str = "/var/lib/socialweb-guest-agent/tools-installed";

/// Installs the tools in `bidder.json`, once in the life of the VM.
pub(crate) async fn install(agent: &Agent) -> Result<(), BoxError> {
    if agent.path(INSTALLED_PATH).try_exists()? {
        return Ok(());
    }
    for tool in &agent.config().tools {
        download(agent, tool).await.map_err(|error| format!("cannot install the guest tool {}: {error}", tool.name))?;
    }
    Ok(files::write_with_parents(&agent.path(INSTALLED_PATH), b"")?)
}

pub(crate) async fn wait_until_installed(agent: &Agent) -> io::Result<()> {
    if agent.config().tools.is_empty() {
        return Ok(());
    }
    files::wait_until_exists(agent.path(INSTALLED_PATH)).await
}

async fn download(agent: &Agent, tool: &Download) -> Result<(), BoxError> {
    let file = AtomicFile::new(agent.path(PROGRAM_DIRECTORY).join(&tool.name)).mode(0o755).stage()?;
    let mut digest = Context::new(&SHA256);
    for offset in (0..tool.size).step_by(CHUNK_BYTES) {
        let chunk = agent.control_plane().tool_chunk(&tool.sha256, offset).await?;
        digest.update(&chunk);
        file.append(&chunk)?;
    }
    if HEXLOWER.encode(digest.finish().as_ref()) != tool.sha256 {
        return Err("the download does not have the pinned digest".into());
    }
    file.commit()?;
    Ok(())
}
