//! Checks the imports between the top-level modules of a crate, and the naming of module files.

use super::paths::SourceFile;
use anyhow::{Context, Result, anyhow};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The layer entry that stands for all modules that are not listed by name.
const WILDCARD: &str = "*";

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
    fn find_layer<'a>(&self, module: &'a str) -> Option<(usize, &'a str)> {
        [module, WILDCARD].into_iter().find_map(|entry| {
            Some((self.layers.iter().position(|layer| layer.iter().any(|name| name == entry))?, entry))
        })
    }

    /// Returns all violations in the library whose source directory is `src`.
    pub(super) fn find_violations(&self, src: &Path) -> Result<Vec<String>> {
        let (root_path, crate_root) = read_module(src, &["crate".to_owned()])?;
        let mut violations = Vec::new();
        for name in self.layers.iter().flatten().chain(self.deny.keys()) {
            if name != WILDCARD && !is_top_level(&crate_root, name) {
                violations.push(format!("{}: module `{name}` is listed but does not exist", root_path.display()));
            }
        }
        let mut pending = crate_root.submodules.clone();
        while let Some(module) = pending.pop() {
            // Element 0 of a module path is `crate`, and element 1 is the top-level module.
            let importer = &module[1];
            if self.find_layer(importer).is_none() {
                violations.push(format!("{}: module `{importer}` has no layer", root_path.display()));
                continue;
            }
            let (file_path, file) = read_module(src, &module)?;
            for reference in &file.references {
                if let Some(violation) =
                    self.check_path(&crate_root, importer, &resolve_reexport(&crate_root, &reference.segments))
                {
                    violations.push(format!("{}: {violation}", file_path.display()));
                }
            }
            pending.extend(file.submodules);
        }
        violations.sort();
        Ok(violations)
    }

    /// Returns the reason that the top-level module `importer` must not use `path`, if there is one.
    fn check_path(&self, crate_root: &SourceFile, importer: &str, path: &[String]) -> Option<String> {
        let path_text = path.join("::");
        let is_prefix = |prefix: &&String| format!("{path_text}::").starts_with(&format!("{prefix}::"));
        if let Some(prefix) = self.deny.get(importer).into_iter().flatten().find(is_prefix) {
            return Some(format!("`{importer}` must not use `{prefix}`"));
        }
        if path[0] != "crate" {
            return None;
        }
        let Some(imported) = path.get(1).filter(|name| is_top_level(crate_root, name)) else {
            return Some(format!("`{importer}` uses `{path_text}` from the crate root; import from a module instead"));
        };
        let ((importer_layer, importer_entry), (imported_layer, imported_entry)) =
            (self.find_layer(importer)?, self.find_layer(imported)?);
        // Equal entries mean the same module, or two modules under the wildcard. A higher index is a lower layer.
        let is_allowed = importer_entry == imported_entry || imported_layer > importer_layer;
        (!is_allowed).then(|| format!("`{importer}` uses `{path_text}`, but `{imported}` is not in a lower layer"))
    }
}

fn is_top_level(crate_root: &SourceFile, name: &str) -> bool {
    crate_root.submodules.iter().any(|module| module[1] == name)
}

/// Replaces a name that the crate root re-exports with its original path.
fn resolve_reexport(crate_root: &SourceFile, path: &[String]) -> Vec<String> {
    if let [first, name, rest @ ..] = path
        && first == "crate"
        && name != "*"
        && !is_top_level(crate_root, name)
        && let Some(export) = crate_root.references.iter().find(|export| export.imported_as.as_ref() == Some(name))
    {
        let prefix = if is_top_level(crate_root, &export.segments[0]) { &path[..1] } else { &[] };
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
pub(super) fn find_mod_rs_files(directory: &Path) -> Result<Vec<String>> {
    let mut violations = Vec::new();
    for entry in std::fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            violations.extend(find_mod_rs_files(&entry.path())?);
        } else if entry.file_name() == "mod.rs" {
            violations.push(format!("{}: rename it to {}.rs", entry.path().display(), directory.display()));
        }
    }
    Ok(violations)
}

#[cfg(test)]
mod tests;
