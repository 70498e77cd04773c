//! Locates the node agent, the executable that runs in each node's VM.
//!
//! The `--agent` flag takes precedence. Next is the copy embedded in this program. The fallback is the file
//! `socialweb-node` in this program's directory.

use crate::paths::private_directory;
use anyhow::{Context, Result};
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// The agent's executable, as written by the build script. It is empty if this build embeds no agent.
static EMBEDDED_AGENT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/socialweb-node"));
/// The maximum number of agents in the cache. Several are kept, because other releases may share the cache.
const MAX_CACHED_AGENTS: usize = 4;

/// Returns the path of the agent. A missing agent is only a warning: the API must still be served, even on a full disk.
pub(super) fn locate(agent_flag: Option<&Path>, cache_dir: &Path) -> Result<PathBuf> {
    if let Some(path) = agent_flag {
        return Ok(std::path::absolute(path)?);
    }
    if !EMBEDDED_AGENT.is_empty() {
        // The file name contains a hash of the content, so that an upgrade never uses the agent of another build.
        let path = cache_dir.join(concat!("agents/socialweb-node-", env!("EMBEDDED_AGENT_ID")));
        if let Err(error) = extract(EMBEDDED_AGENT, &path) {
            warn(&format!("cannot write the node agent to {}: {error:#}; fix this and restart", path.display()));
        }
        return Ok(path);
    }
    let path = std::env::current_exe().context("cannot locate this program")?.with_file_name("socialweb-node");
    if !path.exists() {
        warn(
            "nodes cannot start: this build embeds no node agent, as is the default for debug builds. Pass --agent, or \
             rebuild with SOCIALWEB_EMBED_AGENT=build",
        );
    }
    Ok(path)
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
    let temp_path = directory.join("partial");
    let mut file = File::create(&temp_path)?;
    let result = file.write_all(agent).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&temp_path, path));
    Ok(result.inspect_err(|_| drop(fs::remove_file(&temp_path)))?)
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
