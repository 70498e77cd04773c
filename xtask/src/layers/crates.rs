//! Checks the imports between crates against the order of their groups.

use serde::Deserialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The group of the crates that serve development. It includes all crates outside `crates/`.
const TOOLING: &str = "tooling";

/// The `[crates]` table of `layers.toml`, which explains the fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct CrateRules {
    products: Vec<Vec<String>>,
    interfaces: BTreeSet<String>,
    components: BTreeSet<String>,
    deny: BTreeMap<String, Vec<String>>,
}

/// The crates of the workspace, by name.
pub(super) type Workspace = BTreeMap<String, Crate>;

pub(super) struct Crate {
    group: String,
    /// The packages that the crate or its build script imports.
    dependencies: BTreeSet<String>,
    /// The packages that its tests and examples import.
    dev_dependencies: BTreeSet<String>,
}

/// Reads the packages of `cargo metadata`.
pub(super) fn read(packages: &[&Value]) -> Workspace {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let read_crate = |package: &Value| {
        let listed = package["dependencies"].as_array().into_iter().flatten();
        let (dev, normal): (Vec<_>, Vec<_>) = listed.partition(|dependency| dependency["kind"] == "dev");
        let names = |dependencies: Vec<&Value>| dependencies.iter().map(|entry| text(&entry["name"])).collect();
        let group = group_of(Path::new(&text(&package["manifest_path"]))).unwrap_or(TOOLING).to_owned();
        Crate { group, dependencies: names(normal), dev_dependencies: names(dev) }
    };
    packages.iter().map(|package| (text(&package["name"]), read_crate(package))).collect()
}

/// Returns the GROUP of a path that ends with `crates/GROUP/NAME/Cargo.toml`.
fn group_of(manifest: &Path) -> Option<&str> {
    let group_dir = manifest.parent()?.parent()?;
    if !group_dir.parent()?.ends_with("crates") {
        return None;
    }
    group_dir.file_name()?.to_str()
}

impl CrateRules {
    /// Returns a message for each crate or import that breaks the rules.
    pub(super) fn find_violations(&self, workspace: &Workspace) -> Vec<String> {
        let listed = self.interfaces.iter().chain(&self.components).chain(self.deny.keys());
        let missing = listed.filter(|name| !workspace.contains_key(*name));
        let mut violations: Vec<String> = missing.map(|name| format!("{name} is listed but does not exist")).collect();
        for (name, importer) in workspace.iter().filter(|(_, importer)| importer.group != TOOLING) {
            if !self.products.iter().any(|groups| groups.contains(&importer.group)) {
                violations.push(format!("{name} is in the group {}, which no product lists", importer.group));
                continue;
            }
            // A crate depends on itself only to enable one of its features in tests.
            for dependency in importer.dependencies.union(&importer.dev_dependencies).filter(|other| *other != name) {
                let Some(imported) = workspace.get(dependency) else { continue };
                if let Err(rule) = self.check_import(name, importer, dependency, &imported.group) {
                    let (from, to) = (&importer.group, &imported.group);
                    violations.push(format!("{from}/{name} depends on {to}/{dependency}: {rule}"));
                }
            }
        }
        for (name, denied) in &self.deny {
            violations.extend(find_denied_imports(workspace, name, denied));
        }
        violations
    }

    /// Returns the rule that the import of `dependency` breaks, if any.
    fn check_import(&self, name: &str, importer: &Crate, dependency: &str, group: &str) -> Result<(), &'static str> {
        if group == TOOLING {
            let is_only_for_tests = !importer.dependencies.contains(dependency);
            return if is_only_for_tests { Ok(()) } else { Err("only tests may import tooling") };
        }
        let positions = self.products.iter().find_map(|groups| {
            let position = |wanted: &str| groups.iter().position(|listed| listed == wanted);
            Some((position(&importer.group)?, position(group)?, groups.len() - 1))
        });
        let Some((from, to, highest)) = positions else { return Err("the products share only their lowest group") };
        // The lowest group is shared between the products, so it cannot use the interfaces of one.
        let may_import_as_interface = self.interfaces.contains(dependency) && from > 0;
        if to > from && !may_import_as_interface {
            Err("a crate may import only its own group, lower groups and interfaces")
        } else if self.interfaces.contains(name) && to > 0 && !may_import_as_interface {
            Err("an interface may import only interfaces and the lowest group")
        } else if self.components.contains(dependency) && from < highest {
            Err("only the highest group may import a component")
        } else {
            Ok(())
        }
    }
}

/// Follows the imports of `root` through the workspace, and reports those of a `denied` package.
fn find_denied_imports(workspace: &Workspace, root: &str, denied: &[String]) -> Vec<String> {
    let mut violations = Vec::new();
    let mut visited = BTreeSet::from([root]);
    let mut pending = vec![root];
    while let Some(name) = pending.pop() {
        let Some(importer) = workspace.get(name) else { continue };
        for dependency in &importer.dependencies {
            if denied.contains(dependency) {
                violations.push(format!("{root} must not depend on {dependency}, but {name} imports it"));
            } else if visited.insert(dependency.as_str()) {
                pending.push(dependency);
            }
        }
    }
    violations
}

#[cfg(test)]
mod tests;
