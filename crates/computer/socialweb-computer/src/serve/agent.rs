//! Locates the node agent: `--agent`, then the embedded one, then `socialweb-node` beside this program.

use crate::paths::private_directory;
use anyhow::{Context, Result};
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

/// Written by the build script. Empty if this build embeds no agent.
static EMBEDDED: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/socialweb-node"));
/// Other releases that share the cache may still need their agents.
const MAX_CACHED_AGENTS: usize = 4;

/// Returns the path of the agent. A missing agent is only a warning: the API must still be served, even on a full disk.
pub(super) fn locate(explicit: Option<&Path>, cache: &Path) -> Result<PathBuf> {
    if let Some(path) = explicit {
        return Ok(std::path::absolute(path)?);
    }
    if !EMBEDDED.is_empty() {
        // Named by content, so that an upgrade never picks up the agent of another build.
        let path = cache.join(concat!("agents/socialweb-node-", env!("EMBEDDED_AGENT_ID")));
        if let Err(error) = extract(EMBEDDED, &path) {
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

/// Only `serve` has a logger.
fn warn(message: &str) {
    if tracing::enabled!(tracing::Level::ERROR) {
        tracing::warn!("{message}");
    } else {
        eprintln!("warning: {message}");
    }
}

/// Writes the agent atomically unless it exists, and evicts the oldest others.
fn extract(agent: &[u8], path: &Path) -> Result<()> {
    if fs::metadata(path).is_ok_and(|file| file.len() == agent.len() as u64) {
        return Ok(());
    }
    let directory = path.parent().context("the path has no parent")?;
    private_directory(directory)?;
    // Serializes processes that share the cache.
    let lock = File::open(directory)?;
    lock.lock()?;
    let mut others: Vec<_> = fs::read_dir(directory)?.flatten().filter(|entry| entry.path() != path).collect();
    others.sort_by_cached_key(|entry| entry.metadata().and_then(|file| file.modified()).ok());
    for entry in others.iter().rev().skip(MAX_CACHED_AGENTS - 1) {
        fs::remove_file(entry.path())?;
    }
    let partial = directory.join("partial");
    let mut file = File::create(&partial)?;
    let written = file.write_all(agent).and_then(|()| file.sync_all()).and_then(|()| fs::rename(&partial, path));
    Ok(written.inspect_err(|_| drop(fs::remove_file(&partial)))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extraction_repairs_a_truncated_agent_and_bounds_the_cache() {
        let cache = tempfile::tempdir().unwrap();
        let directory = cache.path().join("agents");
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
