//! Checks the imports between the top-level modules of a crate, and the naming of module files.

use super::paths::SourceFile;
use anyhow::{Context, Result, anyhow};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The layer entry that stands for all modules that are not listed by name.
const OTHERS: &str = "*";

/// One `[modules.<crate>]` table of `layers.toml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ModuleRules {
    /// The top-level modules, highest layer first.
    layers: Vec<Vec<String>>,
    /// For a top-level module, the path prefixes that it must not use.
    #[serde(default)]
    deny: BTreeMap<String, Vec<String>>,
}

impl ModuleRules {
    /// The index of a module's layer, and the entry that matches the module.
    fn layer<'a>(&self, module: &'a str) -> Option<(usize, &'a str)> {
        [module, OTHERS].into_iter().find_map(|entry| {
            Some((self.layers.iter().position(|layer| layer.iter().any(|name| name == entry))?, entry))
        })
    }

    /// Returns all violations in the library whose source directory is `src`.
    pub(super) fn problems(&self, src: &Path) -> Result<Vec<String>> {
        let (root_path, root) = read_module(src, &["crate".to_owned()])?;
        let mut problems = Vec::new();
        for name in self.layers.iter().flatten().chain(self.deny.keys()) {
            if name != OTHERS && !is_top_level(&root, name) {
                problems.push(format!("{}: module `{name}` is listed but does not exist", root_path.display()));
            }
        }
        let mut pending = root.submodules.clone();
        while let Some(module) = pending.pop() {
            let from = &module[1];
            if self.layer(from).is_none() {
                problems.push(format!("{}: module `{from}` has no layer", root_path.display()));
                continue;
            }
            let (path, file) = read_module(src, &module)?;
            for reference in &file.references {
                if let Some(problem) = self.check_path(&root, from, &resolve(&root, &reference.segments)) {
                    problems.push(format!("{}: {problem}", path.display()));
                }
            }
            pending.extend(file.submodules);
        }
        problems.sort();
        Ok(problems)
    }

    /// Returns the reason that the top-level module `from` must not use `path`, if there is one.
    fn check_path(&self, root: &SourceFile, from: &str, path: &[String]) -> Option<String> {
        let text = path.join("::");
        let is_prefix = |prefix: &&String| format!("{text}::").starts_with(&format!("{prefix}::"));
        if let Some(prefix) = self.deny.get(from).into_iter().flatten().find(is_prefix) {
            return Some(format!("`{from}` must not use `{prefix}`"));
        }
        if path[0] != "crate" {
            return None;
        }
        let Some(to) = path.get(1).filter(|name| is_top_level(root, name)) else {
            return Some(format!("`{from}` uses `{text}` from the crate root; import from a module instead"));
        };
        let ((from_layer, from_entry), (to_layer, to_entry)) = (self.layer(from)?, self.layer(to)?);
        let is_allowed = from_entry == to_entry || to_layer > from_layer;
        (!is_allowed).then(|| format!("`{from}` uses `{text}`, but `{to}` is not in a lower layer"))
    }
}

fn is_top_level(root: &SourceFile, name: &str) -> bool {
    root.submodules.iter().any(|module| module[1] == name)
}

/// Replaces a name that the crate root re-exports with its original path.
fn resolve(root: &SourceFile, path: &[String]) -> Vec<String> {
    if let [first, name, rest @ ..] = path
        && first == "crate"
        && name != "*"
        && !is_top_level(root, name)
        && let Some(export) = root.references.iter().find(|export| export.imported_as.as_ref() == Some(name))
    {
        let prefix = if is_top_level(root, &export.segments[0]) { &path[..1] } else { &[] };
        return [prefix, &export.segments, rest].concat();
    }
    path.to_vec()
}

fn read_module(src: &Path, module: &[String]) -> Result<(PathBuf, SourceFile)> {
    let stem = if module.len() == 1 { "lib".to_owned() } else { module[1..].join("/") };
    let path = src.join(format!("{stem}.rs"));
    let source = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let file = SourceFile::parse(&source, module).map_err(|error| anyhow!("{}: {error}", path.display()))?;
    Ok((path, file))
}

/// Reports every `mod.rs` under `directory`.
pub(super) fn mod_files(directory: &Path) -> Result<Vec<String>> {
    let mut problems = Vec::new();
    for entry in std::fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            problems.extend(mod_files(&entry.path())?);
        } else if entry.file_name() == "mod.rs" {
            problems.push(format!("{}: rename it to {}.rs", entry.path().display(), directory.display()));
        }
    }
    Ok(problems)
}

#[cfg(test)]
mod tests;
