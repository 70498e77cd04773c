//! Locates the node agent, the executable that runs in each node's VM.
//!
//! The `--agent` flag takes precedence. Next is the copy embedded in this program. The fallback is the file
//! `socialweb-node` in this program's directory. The file's header states an agent's architecture.

use crate::files::private_directory;
use anyhow::{Context, Result};
use compute_api::Architecture;
use durable_files::AtomicFile;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

/// The maximum number of agents in the cache. Several are kept, because other releases may share the cache.
const MAX_CACHED_AGENTS: usize = 8;

/// The places in which to look for the node agent.
#[derive(Clone)]
pub struct AgentConfig {
    /// The executable that the operator has chosen.
    pub file: Option<PathBuf>,
    /// The copies in this program, at most one for each architecture.
    pub embedded: Vec<EmbeddedAgent>,
}

/// An agent that is part of the program's executable.
#[derive(Clone, Copy)]
pub struct EmbeddedAgent {
    /// The agent's executable.
    pub content: &'static [u8],
    /// A hash of the content. It is part of the file name, so that an upgrade never uses the agent of another build.
    pub id: &'static str,
}

impl AgentConfig {
    /// Returns the path of the agent for this host's guests. A missing agent is only a warning: the API must still be
    /// served, even on a full disk.
    pub fn locate(&self, cache_dir: &Path, architecture: Architecture) -> Result<PathBuf> {
        if let Some(path) = &self.file {
            return Ok(std::path::absolute(path)?);
        }
        if let Some(path) = self.extract_embedded(cache_dir, architecture) {
            return Ok(path);
        }
        let path = std::env::current_exe().context("cannot locate this program")?.with_file_name("socialweb-node");
        if architecture != Architecture::NATIVE {
            warn(&format!("nodes cannot start: this build embeds no node agent for {architecture}. Pass --agent"));
        } else if !path.exists() {
            warn(
                "nodes cannot start: this build embeds no node agent, as is the default for debug builds. Pass --agent, \
                 or rebuild with SOCIALWEB_EMBED_AGENT=build",
            );
        }
        Ok(path)
    }

    /// Writes the embedded agent of this architecture to the cache, and returns its path.
    pub fn extract_embedded(&self, cache_dir: &Path, architecture: Architecture) -> Option<PathBuf> {
        let EmbeddedAgent { content, id } =
            self.embedded.iter().find(|agent| Architecture::from_elf(agent.content) == Some(architecture))?;
        let path = cache_dir.join(format!("agents/socialweb-node-{id}"));
        if let Err(error) = extract(content, &path) {
            warn(&format!("cannot write the node agent to {}: {error:#}; fix this and restart", path.display()));
        }
        Some(path)
    }
}

/// Logs a warning, or prints it to stderr if the current command has not set up a logger.
fn warn(message: &str) {
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::warn!("{message}");
    } else {
        eprintln!("warning: {message}");
    }
}

/// Writes the agent to `path` atomically, unless it is already there. Deletes the oldest agents if the cache is full.
fn extract(agent: &[u8], path: &Path) -> Result<()> {
    if fs::metadata(path).is_ok_and(|file| file.len() == agent.len() as u64) {
        return Ok(());
    }
    let directory = path.parent().context("the path has no parent")?;
    private_directory(directory)?;
    // Serializes processes that share the cache.
    let lock = File::open(directory)?;
    lock.lock()?;
    let mut other_agents: Vec<_> = fs::read_dir(directory)?.flatten().filter(|entry| entry.path() != path).collect();
    other_agents.sort_by_cached_key(|entry| entry.metadata().and_then(|file| file.modified()).ok());
    for entry in other_agents.iter().rev().skip(MAX_CACHED_AGENTS - 1) {
        fs::remove_file(entry.path())?;
    }
    Ok(AtomicFile::new(path).temporary_path(directory.join("partial")).mode_with_umask(0o666).write(agent)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extraction_repairs_a_truncated_agent_and_bounds_the_cache() {
        let cache_dir = tempfile::tempdir().unwrap();
        let directory = cache_dir.path().join("agents");
        for build in 0..10 {
            let path = directory.join(build.to_string());
            extract(b"agent", &path).unwrap();
            fs::write(&path, "age").unwrap();
            extract(b"agent", &path).unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"agent");
        }
        assert_eq!(fs::read_dir(directory).unwrap().count(), MAX_CACHED_AGENTS);
    }
}
