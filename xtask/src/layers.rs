//! Enforces `layers.toml`: crates, and the modules inside selected crates, depend only on lower layers.

mod modules;
mod paths;

use anyhow::{Context, Result, bail};
use modules::ModuleRules;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;

/// `layers.toml`.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Rules {
    layers: BTreeMap<String, Vec<String>>,
    same_layer: BTreeMap<String, Vec<String>>,
    #[serde(default)]
    modules: BTreeMap<String, ModuleRules>,
}

/// Checks the workspace that `metadata` describes against `rules`, the content of `layers.toml`.
///
/// # Errors
/// Lists all violations.
pub(crate) fn check(metadata: &Value, rules: &str) -> Result<()> {
    let rules = toml::from_str(rules)?;
    let mut problems = problems(&edges(metadata), &rules);
    problems.extend(source_problems(metadata, &rules)?);
    if problems.is_empty() {
        return Ok(());
    }
    bail!("the layer rule is broken (see ARCHITECTURE.md, layers.toml):\n  {}", problems.join("\n  "))
}

fn workspace_packages(metadata: &Value) -> Vec<&Value> {
    let members = metadata["workspace_members"].as_array().map(Vec::as_slice).unwrap_or_default();
    metadata["packages"].as_array().into_iter().flatten().filter(|package| members.contains(&package["id"])).collect()
}

/// Checks the module files of all crates, and the imports of the crates that have module rules.
fn source_problems(metadata: &Value, rules: &Rules) -> Result<Vec<String>> {
    let packages = workspace_packages(metadata);
    let src = |package: &Value| Path::new(package["manifest_path"].as_str().unwrap_or_default()).with_file_name("src");
    let mut problems = Vec::new();
    for package in &packages {
        problems.extend(modules::mod_files(&src(package))?);
    }
    // The import check relies on the naming convention to find module files.
    if !problems.is_empty() {
        return Ok(problems);
    }
    for (name, module_rules) in &rules.modules {
        let package = packages.iter().find(|package| package["name"] == name.as_str());
        let package = package.with_context(|| format!("layers.toml has [modules.{name}], but no such crate exists"))?;
        problems.extend(module_rules.problems(&src(package))?);
    }
    Ok(problems)
}

/// The workspace dependencies of each workspace crate, including dev and build dependencies.
fn edges(metadata: &Value) -> BTreeMap<String, Vec<String>> {
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let packages = workspace_packages(metadata);
    let names: Vec<String> = packages.iter().filter_map(|p| p["name"].as_str().map(str::to_owned)).collect();
    packages
        .iter()
        .filter_map(|package| {
            let mut dependencies: Vec<String> = list(&package["dependencies"])
                .iter()
                .filter_map(|dependency| dependency["name"].as_str().map(str::to_owned))
                // A crate depends on itself only to enable one of its features in tests.
                .filter(|name| names.contains(name) && package["name"] != name.as_str())
                .collect();
            dependencies.sort();
            dependencies.dedup();
            Some((package["name"].as_str()?.to_owned(), dependencies))
        })
        .collect()
}

fn problems(edges: &BTreeMap<String, Vec<String>>, rules: &Rules) -> Vec<String> {
    let layer = |name: &str| rules.layers.iter().find(|(_, crates)| crates.iter().any(|c| c == name)).map(|(l, _)| l);
    let mut problems = Vec::new();
    for name in rules.layers.values().flatten().filter(|name| !edges.contains_key(*name)) {
        problems.push(format!("{name} is listed but does not exist"));
    }
    for (name, dependencies) in edges {
        let Some(own) = layer(name) else {
            problems.push(format!("{name} has no layer"));
            continue;
        };
        for dependency in dependencies {
            let Some(other) = layer(dependency) else { continue };
            let listed = rules.same_layer.get(name).is_some_and(|allowed| allowed.contains(dependency));
            // `tooling` sorts after `L3`, so it may use every layer. Every crate may also use it, for tests.
            if own == other && !listed || own < other && other != "tooling" {
                problems.push(format!("{name} ({own}) depends on {dependency} ({other})"));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests;
