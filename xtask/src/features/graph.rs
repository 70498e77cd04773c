//! The dependency graph with the features that cargo resolves for the whole workspace, read from `cargo tree`.
//!
//! `cargo metadata` cannot be used: it merges the features of all platforms, and those of build scripts.

use crate::step::{cargo, read_output};
use anyhow::{Context, Result};
use std::collections::{BTreeMap, BTreeSet};

/// The width of one level of the tree.
const INDENT: usize = 4;

/// A package in one of the two sets in which cargo unifies features.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) version: String,
    /// Whether the package runs at build time, as part of a build script or a procedural macro.
    pub(super) is_host: bool,
    pub(super) is_member: bool,
    pub(super) features: Vec<String>,
}

#[derive(Default)]
pub(super) struct Graph {
    dependencies: BTreeMap<Node, BTreeSet<Node>>,
    dev_dependencies: BTreeMap<Node, BTreeSet<Node>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Normal,
    Build,
    Dev,
}

impl Graph {
    /// Resolves the workspace. The edges from and to the `ignored` packages are left out.
    pub(super) fn resolve(ignored: &[&str]) -> Result<Self> {
        let mut tree = cargo(&["tree", "--workspace", "--charset=ascii", "--color=never", "--format={p}|{f}"]);
        // With an explicit target, cargo prints a package's two sets separately even if their features are equal.
        Self::parse(&read_output(tree.arg("--target=x86_64-unknown-linux-gnu"))?, ignored)
    }

    pub(super) fn parse(tree: &str, ignored: &[&str]) -> Result<Self> {
        let mut graph = Self::default();
        let mut ancestors: Vec<(Node, Section)> = Vec::new();
        for line in tree.lines().filter(|line| !line.is_empty()) {
            let text = line.trim_start_matches(['|', '`', '-', ' ']);
            let depth = (line.len() - text.len()) / INDENT;
            if text.starts_with('[') {
                let (_, section) = ancestors.get_mut(depth).with_context(|| format!("misplaced heading: {line}"))?;
                *section = if text == "[dev-dependencies]" { Section::Dev } else { Section::Build };
                continue;
            }
            ancestors.truncate(depth);
            let mut node = parse_node(text).with_context(|| format!("unexpected line from `cargo tree`: {line}"))?;
            if let Some((parent, section)) = ancestors.last() {
                node.is_host |= parent.is_host || *section == Section::Build;
                if !ignored.contains(&parent.name.as_str()) && !ignored.contains(&node.name.as_str()) {
                    let edges =
                        if *section == Section::Dev { &mut graph.dev_dependencies } else { &mut graph.dependencies };
                    edges.entry(parent.clone()).or_default().insert(node.clone());
                }
            }
            graph.dependencies.entry(node.clone()).or_default();
            ancestors.push((node, Section::Normal));
        }
        Ok(graph)
    }

    /// Returns the packages that the tests of the workspace's crate `name` compile, including that crate.
    pub(super) fn test_closure(&self, name: &str) -> BTreeSet<&Node> {
        let root = self.dependencies.keys().find(|node| node.is_member && !node.is_host && node.name == name);
        let mut pending: Vec<&Node> = root.into_iter().collect();
        pending.extend(root.and_then(|root| self.dev_dependencies.get(root)).into_iter().flatten());
        let mut closure = BTreeSet::new();
        while let Some(node) = pending.pop() {
            if closure.insert(node) {
                pending.extend(&self.dependencies[node]);
            }
        }
        closure
    }

    /// Returns the packages whose features can depend on which crates are selected: those that have features and
    /// several dependents. The features of any other package follow from those of its only dependent.
    pub(super) fn with_variable_features(&self) -> BTreeSet<&Node> {
        let mut seen = BTreeSet::new();
        let mut variable = BTreeSet::new();
        for node in self.dependencies.values().chain(self.dev_dependencies.values()).flatten() {
            let is_first_edge = seen.insert(node);
            if !is_first_edge && !node.features.is_empty() {
                variable.insert(node);
            }
        }
        variable
    }
}

/// Parses `NAME vVERSION [(proc-macro)] [(PATH)]|FEATURE,FEATURE [(*)]`.
fn parse_node(text: &str) -> Option<Node> {
    let (package, features) = text.trim_end_matches(" (*)").rsplit_once('|')?;
    let mut words = package.split(' ');
    Some(Node {
        name: words.next()?.to_owned(),
        version: words.next()?.strip_prefix('v')?.to_owned(),
        is_host: package.contains(" (proc-macro)"),
        is_member: package.contains(" (/"),
        features: features.split_terminator(',').map(str::to_owned).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const TREE: &str = "\
app v0.1.0 (/w/app)|
|-- derive v1.0.0 (proc-macro)|
|   `-- log v0.4.1|
`-- util v0.1.0 (/w/util)|
    `-- log v0.4.1|std
    [build-dependencies]
    `-- cc v1.2.0|parallel
[dev-dependencies]
|-- log v0.4.1|std
`-- shared v0.1.0 (/w/shared)|
    `-- cc v1.2.0|parallel

util v0.1.0 (/w/util)| (*)
[dev-dependencies]
`-- proptest v1.0.0|std
";

    fn names(nodes: BTreeSet<&Node>) -> Vec<String> {
        nodes.iter().map(|node| format!("{}{}", node.name, if node.is_host { "@host" } else { "" })).collect()
    }

    #[test]
    fn a_closure_has_only_its_own_dev_dependencies() {
        let graph = Graph::parse(TREE, &["shared"]).unwrap();
        assert_eq!(names(graph.test_closure("app")), ["app", "cc@host", "derive@host", "log", "log@host", "util"]);
        assert_eq!(names(graph.test_closure("util")), ["cc@host", "log", "proptest", "util"]);
    }

    #[test]
    fn only_features_with_several_dependents_vary() {
        assert_eq!(names(Graph::parse(TREE, &["shared"]).unwrap().with_variable_features()), ["log"]);
    }
}
