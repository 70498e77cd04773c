//! `cargo xtask features`: gives every `cargo test -p CRATE` the features of `cargo test --workspace`.
//!
//! Cargo unifies features only across the selected crates, so each selection would compile its own copy of the
//! dependencies. A *features crate* has no code, and enables the workspace's features of the third-party packages.
//! Each crate has one as a dev-dependency, which the node agent, `cargo install` and embedding programs never see.
//!
//! The features of the workspace's own crates are listed in each manifest instead. In a features crate, they would make
//! the tests of a low crate compile the crates above it.

mod graph;
mod manifests;

use crate::step::workspace_root;
use crate::workspace::{self, Package};
use anyhow::{Context, Result, ensure};
use graph::{Graph, Node};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The features crate of the groups `common` and `idunn`, whose tests need far fewer packages than the others.
const SMALL_FEATURES_CRATE: &str = "features-common";
const LARGE_FEATURES_CRATE: &str = "features-computer";
const FEATURES_CRATES: [&str; 2] = [SMALL_FEATURES_CRATE, LARGE_FEATURES_CRATE];

/// Fails if [`update`] would add or remove a package or a feature.
pub(crate) fn check() -> Result<()> {
    let mut outdated = Vec::new();
    for (path, expected) in generate(&workspace::packages()?)? {
        if read(&path)? != expected {
            outdated.push(path.strip_prefix(workspace_root()).unwrap_or(&path).display().to_string());
        }
    }
    ensure!(outdated.is_empty(), "run `cargo xtask features` to update these manifests:\n  {}", outdated.join("\n  "));
    Ok(())
}

/// Rewrites the generated lines of all manifests.
pub(crate) fn update() -> Result<()> {
    let packages = workspace::packages()?;
    let mut originals = BTreeMap::new();
    // The generated lines would keep a feature enabled that no crate needs any more.
    for package in &packages {
        let manifest = read(&package.manifest_path)?;
        write_if_changed(&package.manifest_path, &format!("{}\n", manifests::written_part(&manifest)))?;
        originals.insert(package.manifest_path.clone(), manifest);
    }
    let generated = generate(&packages);
    for (path, manifest) in generated.as_ref().unwrap_or(&originals) {
        write_if_changed(path, manifest)?;
    }
    generated?;
    // This resolves the workspace again, which updates Cargo.lock.
    check()
}

/// Returns the expected content of each manifest that has generated lines.
fn generate(packages: &[Package]) -> Result<BTreeMap<PathBuf, String>> {
    let graph = Graph::resolve(&FEATURES_CRATES)?;
    let variable = graph.with_variable_features();
    let mut third_party: BTreeMap<&str, BTreeSet<_>> = BTreeMap::new();
    let mut generated = BTreeMap::new();
    for package in packages {
        let Some(features_crate) = features_crate_of(package) else { continue };
        let mut members = Vec::new();
        for node in graph.test_closure(&package.name) {
            if !node.is_member {
                third_party.entry(features_crate).or_default().extend(variable.get(node).copied());
            } else if !is_enabled_by_selection(node, package) {
                members.push(node);
            }
        }
        generated.insert(package.name.as_str(), manifests::dev_dependencies(&package.name, features_crate, &members));
    }
    for (features_crate, nodes) in third_party {
        generated.insert(features_crate, manifests::third_party_dependencies(&nodes));
    }
    let mut expected = BTreeMap::new();
    for package in packages {
        if let Some(lines) = generated.get(package.name.as_str()) {
            let manifest = manifests::with_generated_part(&read(&package.manifest_path)?, lines);
            expected.insert(package.manifest_path.clone(), manifest);
        }
    }
    Ok(expected)
}

/// Whether selecting `package` enables all features of the workspace's crate `node`.
fn is_enabled_by_selection(node: &Node, package: &Package) -> bool {
    let defaults = package.features.get("default").map(Vec::as_slice).unwrap_or_default();
    let is_default = |feature: &String| feature == "default" || defaults.contains(feature);
    node.features.iter().all(|feature| node.name == package.name && is_default(feature))
}

/// Returns the features crate for the tests of `package`. The examples are standalone projects, and have none.
fn features_crate_of(package: &Package) -> Option<&'static str> {
    let is_in = |directory: &str| package.manifest_path.starts_with(workspace_root().join(directory));
    let has_tests = package.targets.iter().any(|target| target.is_tested);
    if !has_tests || is_in("examples") {
        None
    } else if ["crates/common", "crates/idunn", "crates/tooling/test-support", "xtask"].into_iter().any(is_in) {
        Some(SMALL_FEATURES_CRATE)
    } else {
        Some(LARGE_FEATURES_CRATE)
    }
}

fn read(path: &Path) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

fn write_if_changed(path: &Path, text: &str) -> Result<()> {
    if read(path)? != text {
        fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}
