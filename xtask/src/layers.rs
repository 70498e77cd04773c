//! Enforces `layers.toml`: crates, and the modules inside selected crates, depend only on lower layers.

mod modules;
mod paths;

use anyhow::{Context, Result, bail};
use modules::ModuleRules;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// The content of `layers.toml`.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Rules {
    /// The crates in each layer. Layer names sort from the lowest layer to the highest.
    layers: BTreeMap<String, Vec<String>>,
    /// For each crate, the crates in its own layer that it may depend on.
    same_layer: BTreeMap<String, Vec<String>>,
    /// For each crate, the rules for imports between its modules.
    #[serde(default)]
    modules: BTreeMap<String, ModuleRules>,
}

/// Checks the workspace that `metadata` describes against `rules`, the content of `layers.toml`.
///
/// # Errors
/// Lists all violations.
pub(crate) fn check(metadata: &Value, rules: &str) -> Result<()> {
    let rules = toml::from_str(rules)?;
    let mut violations = find_crate_violations(&dependency_graph(metadata), &rules);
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
    for package in &packages {
        violations.extend(modules::find_mod_rs_files(&src_dir(package))?);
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

/// The workspace dependencies of each workspace crate, including dev and build dependencies.
fn dependency_graph(metadata: &Value) -> BTreeMap<String, Vec<String>> {
    let to_array = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let packages = workspace_packages(metadata);
    let workspace_crates: Vec<String> =
        packages.iter().filter_map(|package| package["name"].as_str().map(str::to_owned)).collect();
    packages
        .iter()
        .filter_map(|package| {
            let mut dependencies: Vec<String> = to_array(&package["dependencies"])
                .iter()
                .filter_map(|dependency| dependency["name"].as_str().map(str::to_owned))
                // A crate depends on itself only to enable one of its features in tests.
                .filter(|name| workspace_crates.contains(name) && package["name"] != name.as_str())
                .collect();
            dependencies.sort();
            dependencies.dedup();
            Some((package["name"].as_str()?.to_owned(), dependencies))
        })
        .collect()
}

/// Returns a message for each crate or dependency that breaks the rules.
fn find_crate_violations(graph: &BTreeMap<String, Vec<String>>, rules: &Rules) -> Vec<String> {
    let layer_of = |name: &str| {
        rules.layers.iter().find(|(_, crates)| crates.iter().any(|member| member == name)).map(|(layer, _)| layer)
    };
    let mut violations = Vec::new();
    for name in rules.layers.values().flatten().filter(|name| !graph.contains_key(*name)) {
        violations.push(format!("{name} is listed but does not exist"));
    }
    for (name, dependencies) in graph {
        let Some(crate_layer) = layer_of(name) else {
            violations.push(format!("{name} has no layer"));
            continue;
        };
        for dependency in dependencies {
            let Some(dependency_layer) = layer_of(dependency) else { continue };
            let is_exception = rules.same_layer.get(name).is_some_and(|allowed| allowed.contains(dependency));
            // `tooling` sorts after `L3`, so it may use every layer. Every crate may also use it, for tests.
            if crate_layer == dependency_layer && !is_exception
                || crate_layer < dependency_layer && dependency_layer != "tooling"
            {
                violations.push(format!("{name} ({crate_layer}) depends on {dependency} ({dependency_layer})"));
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests;
