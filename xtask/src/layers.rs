//! Enforces `layers.toml`: crates import only lower groups, and the modules of selected crates only lower layers.

mod crates;
mod modules;
mod paths;

use anyhow::{Context, Result, bail};
use crates::CrateRules;
use modules::ModuleRules;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// The content of `layers.toml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rules {
    crates: CrateRules,
    /// For each crate, the rules for imports between its modules.
    #[serde(default)]
    modules: BTreeMap<String, ModuleRules>,
}

/// Checks the workspace that `metadata` describes against `rules`, the content of `layers.toml`.
///
/// # Errors
/// Lists all violations.
pub(crate) fn check(metadata: &Value, rules: &str) -> Result<()> {
    let rules: Rules = toml::from_str(rules)?;
    let mut violations = rules.crates.find_violations(&crates::read(&workspace_packages(metadata)));
    violations.extend(find_module_violations(metadata, &rules)?);
    if violations.is_empty() {
        return Ok(());
    }
    bail!("the layer rule is broken (see ARCHITECTURE.md, layers.toml):\n  {}", violations.join("\n  "))
}

fn workspace_packages(metadata: &Value) -> Vec<&Value> {
    let members = metadata["workspace_members"].as_array().map(Vec::as_slice).unwrap_or_default();
    metadata["packages"].as_array().into_iter().flatten().filter(|package| members.contains(&package["id"])).collect()
}

/// Checks the module files of all crates, and the imports of the crates that have module rules.
fn find_module_violations(metadata: &Value, rules: &Rules) -> Result<Vec<String>> {
    let packages = workspace_packages(metadata);
    let src_dir =
        |package: &Value| Path::new(package["manifest_path"].as_str().unwrap_or_default()).with_file_name("src");
    let mut violations = Vec::new();
    // A package that has only examples has no source directory.
    for src in packages.iter().map(|package| src_dir(package)).filter(|src| src.is_dir()) {
        violations.extend(modules::find_mod_rs_files(&src)?);
    }
    // The import check relies on the naming convention to find module files.
    if !violations.is_empty() {
        return Ok(violations);
    }
    for (name, module_rules) in &rules.modules {
        let package = packages.iter().find(|package| package["name"] == name.as_str());
        let package = package.with_context(|| format!("layers.toml has [modules.{name}], but no such crate exists"))?;
        violations.extend(module_rules.find_violations(&src_dir(package))?);
    }
    Ok(violations)
}
