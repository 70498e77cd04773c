//! Writes the generated parts of the manifests.

use super::graph::Node;
use std::collections::BTreeSet;
use std::fmt::Write as _;

/// The comment above the generated lines, which reach to the end of a manifest.
const MARKER: &str = "# `cargo xtask features` generates the rest of this file.\n";

/// Returns `manifest` without its generated lines.
pub(super) fn written_part(manifest: &str) -> &str {
    let written = manifest.split(MARKER).next().unwrap_or_default();
    written.trim_end()
}

/// Replaces the generated lines of `manifest`.
pub(super) fn with_generated_part(manifest: &str, generated: &str) -> String {
    format!("{}\n\n{MARKER}{generated}", written_part(manifest))
}

/// Returns the dependencies of a crate that enables the features of `nodes`.
pub(super) fn third_party_dependencies(nodes: &BTreeSet<&Node>) -> String {
    let mut text = String::new();
    for (heading, is_host) in [("[dependencies]", false), ("\n[build-dependencies]", true)] {
        let _ = writeln!(text, "{heading}");
        for Node { name, version, features, .. } in nodes.iter().filter(|node| node.is_host == is_host) {
            let requirement = compatible_versions(version);
            let has_other_version = nodes.iter().any(|other| other.name == *name && other.version != *version);
            if has_other_version {
                let _ = write!(text, "{name}-{} = {{ package = {name:?}, ", requirement.replace('.', "-"));
            } else {
                let _ = write!(text, "{name} = {{ ");
            }
            let _ = writeln!(text, "version = {requirement:?}, default-features = false, features = {features:?} }}");
        }
    }
    text
}

/// Returns the dev-dependencies of the crate `name`: `features_crate`, and the features of the workspace's `members`.
///
/// They are in a table of their own, which every Linux target matches, because the crate may list the same packages.
pub(super) fn dev_dependencies(name: &str, features_crate: &str, members: &[&Node]) -> String {
    let mut text = format!("[target.'cfg(unix)'.dev-dependencies]\n{features_crate}.workspace = true\n");
    for member in members {
        let source = if member.name == name { "path = \".\"" } else { "workspace = true" };
        let _ = writeln!(text, "{} = {{ {source}, features = {:?} }}", member.name, member.features);
    }
    text
}

/// Returns the widest requirement that selects `version`, so that `cargo update` leaves the manifests valid.
fn compatible_versions(version: &str) -> String {
    let version = version.split('+').next().unwrap_or_default();
    if version.contains('-') {
        return version.to_owned();
    }
    let zero_count = version.split('.').take_while(|number| *number == "0").count();
    version.split('.').take(zero_count + 1).collect::<Vec<_>>().join(".")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str, version: &str, is_host: bool) -> Node {
        let features = vec!["std".to_owned()];
        Node { name: name.to_owned(), version: version.to_owned(), is_host, is_member: false, features }
    }

    #[test]
    fn two_versions_of_a_package_get_their_own_names() {
        let nodes =
            [node("log", "1.4.2+spec-1", false), node("rand", "0.8.5", false), node("rand", "0.9.0-rc.1", true)];
        let expected = r#"[dependencies]
log = { version = "1", default-features = false, features = ["std"] }
rand-0-8 = { package = "rand", version = "0.8", default-features = false, features = ["std"] }

[build-dependencies]
rand-0-9-0-rc-1 = { package = "rand", version = "0.9.0-rc.1", default-features = false, features = ["std"] }
"#;
        assert_eq!(third_party_dependencies(&nodes.iter().collect()), expected);
    }

    #[test]
    fn only_the_generated_lines_are_replaced() {
        let first = with_generated_part("[package]\nname = \"a\"\n", "old = 1\n");
        assert_eq!(with_generated_part(&first, "new = 2\n"), format!("[package]\nname = \"a\"\n\n{MARKER}new = 2\n"));
    }
}
