//! Runs the layer check on small crates in temporary directories.

use serde_json::json;

const RULES: &str = r#"
    layers = [["high"], ["middle", "peer"], ["low"]]
    deny = { middle = ["http", "crate::low::Private"] }
"#;
const CRATE_FILES: [(&str, &str); 6] = [
    ("lib.rs", "mod high; mod middle; mod peer; mod low; pub use {high::A as Exported, low::B, other::status};"),
    ("high.rs", ""),
    ("middle.rs", "mod child;"),
    ("middle/child.rs", ""),
    ("peer.rs", ""),
    ("low.rs", ""),
];

/// Checks [`CRATE_FILES`] with one file added or replaced. Returns the violations, with paths relative to `src`.
fn check(rules: &str, file: &str, source: &str) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    let src = directory.path().join("src");
    std::fs::create_dir_all(src.join("middle")).unwrap();
    for (name, content) in CRATE_FILES.into_iter().chain([(file, source)]) {
        std::fs::write(src.join(name), content).unwrap();
    }
    let package = json!({"id": "demo", "name": "demo", "manifest_path": directory.path().join("Cargo.toml")});
    let metadata = json!({"workspace_members": ["demo"], "packages": [package]});
    let rules =
        format!("crates = {{ products = [], interfaces = [], components = [], deny = {{}} }}\n[modules.demo]\n{rules}");
    let Err(error) = crate::layers::check(&metadata, &rules) else { return Vec::new() };
    let report = error.to_string().replace(&format!("{}/", src.display()), "");
    let (_, violations) = report.split_once('\n').expect(&report);
    violations.lines().map(|line| line.trim().to_owned()).collect()
}

#[test]
fn upward_imports_are_found_in_every_syntax() {
    for source in [
        "use crate::high::A;",
        "pub(crate) use crate::high::A as Renamed;",
        "use crate::{low::{self, B}, high::{A},};",
        "use {std::fmt, crate::high::A};",
        "use super::super::high::A;",
        "use self::super::{super::high::A};",
        "mod inline { use super::super::super::high::A; }",
        "fn f(a: Vec<crate::high::A>) {}",
        "fn f() { std::mem::size_of::<crate::high::A>(); }",
        "fn f() { json!({\"a\": crate::high::A}); }",
        "use crate::Exported;",
        "#[cfg(test)] mod tests; mod inline { use crate::high::A; }",
    ] {
        let expected = "middle/child.rs: `middle` uses `crate::high::A`, but `high` is not in a lower layer";
        assert_eq!(check(RULES, "middle/child.rs", source), [expected], "{source}");
    }
}

#[test]
fn downward_imports_and_paths_in_comments_strings_and_tests_are_allowed() {
    for source in [
        "use crate::{low::*, middle::C, B, status::Code}; use super::*; use http_body::Body;",
        "/// See [`crate::high::A`].\nconst S: &str = \"crate::high::A\"; // use crate::high::A;",
        "pub(in super::super) fn f(http: u8) -> impl Sized + use<> {}",
        "#[cfg(test)] pub(crate) mod tests { use crate::high::A; }",
        "mod inline { use super::super::high::A; }",
    ] {
        assert_eq!(check(RULES, "middle/child.rs", source), [""; 0], "{source}");
    }
}

#[test]
fn peers_denied_paths_and_the_crate_root_are_rejected() {
    for (source, expected) in [
        ("use crate::peer;", "uses `crate::peer`, but `peer` is not in a lower layer"),
        ("fn f(_: ::http::Uri) {}", "must not use `http`"),
        ("use crate::low::{B, Private};", "must not use `crate::low::Private`"),
        ("use super::*;", "uses `crate::*` from the crate root; import from a module instead"),
        ("use crate as root;", "uses `crate` from the crate root; import from a module instead"),
        ("use crate::Alias;", "uses `crate::Alias` from the crate root; import from a module instead"),
    ] {
        assert_eq!(check(RULES, "middle.rs", source), [format!("middle.rs: `middle` {expected}")]);
    }
}

#[test]
fn the_layers_must_list_exactly_the_existing_modules() {
    assert_eq!(
        check(RULES, "lib.rs", "mod high; mod middle; mod low; mod new;"),
        ["lib.rs: module `new` has no layer", "lib.rs: module `peer` is listed but does not exist"]
    );
}

#[test]
fn modules_under_the_wildcard_may_import_each_other() {
    assert_eq!(
        check("layers = [['high'], ['*']]", "low.rs", "use crate::{high, middle};"),
        ["low.rs: `low` uses `crate::high`, but `high` is not in a lower layer"]
    );
}

#[test]
fn mod_rs_files_are_rejected() {
    assert_eq!(check(RULES, "middle/mod.rs", ""), ["middle/mod.rs: rename it to middle.rs"]);
}

#[test]
fn the_workspace_rules_reject_an_upward_import_in_a_copy_of_apiserver() {
    let root = crate::step::workspace_root();
    let rules = std::fs::read_to_string(root.join("layers.toml")).unwrap();
    let rules = &toml::from_str::<crate::layers::Rules>(&rules).unwrap().modules["apiserver"];
    let directory = tempfile::tempdir().unwrap();
    let (original, src) = (root.join("crates/kubernetes/apiserver/src"), directory.path().join("src"));
    assert!(std::process::Command::new("cp").arg("-r").args([&original, &src]).status().unwrap().success());
    assert_eq!(rules.find_violations(&src).unwrap(), [""; 0]);

    let file = src.join("storage/keys.rs");
    std::fs::write(&file, "use crate::registry::Registry;").unwrap();
    let expected = "`storage` uses `crate::registry::Registry`, but `registry` is not in a lower layer";
    assert_eq!(rules.find_violations(&src).unwrap(), [format!("{}: {expected}", file.display())]);
}
