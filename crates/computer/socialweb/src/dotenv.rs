//! Reads a dotenv file as Compose reads an `env_file`. No error message contains a part of a value.

#[cfg(test)]
mod tests;

use anyhow::{Context, Result};
use deploy::syntax::dotenv::{MAX_BYTES, parse};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// Reads the variables of a file. `$NAME` refers to the environment, or else to an earlier line.
pub(crate) fn read(path: &Path) -> Result<BTreeMap<String, String>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes))
        .with_context(|| format!("cannot read {}", path.display()))?;
    parse(&bytes, Some(&|name: &str| std::env::var(name).ok()))
        .with_context(|| format!("cannot use {}", path.display()))
}
