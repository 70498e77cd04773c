//! Tests of `idunn validate`.
//!
//! The command checks recipes (a repository's build instructions) and bindings (the operator's configuration). Each
//! matching pair counts as one plan.

use super::{Format, Report, Validator};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

fn validate(paths: &[PathBuf], bindings_dir: &Path) -> Report {
    Validator::read(paths, bindings_dir).finish()
}

fn example(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("examples").join(path)
}

/// A bindings directory that does not exist.
fn no_bindings() -> PathBuf {
    "/nonexistent".into()
}

#[test]
fn validates_directories() {
    let report = validate(&["greeter", "ledger", "website"].map(example), &no_bindings());
    assert_eq!((report.exit_code(), report.files, report.plans.len()), (0, 6, 3), "{}", report.text(Format::Human));
    assert!(report.text(Format::Human).ends_with("6 files, no problems\n"));
    let as_json: serde_json::Value = serde_json::from_str(&report.text(Format::Json)).unwrap();
    assert_eq!((&as_json["valid"], &as_json["plans"][0]["target"]), (&true.into(), &"greeter".into()));
}

#[test]
fn reports_unmatched_and_missing_files() {
    let report = validate(&[example("greeter/recipe.toml"), example("ledger/binding.toml")], &no_bindings());
    assert_eq!(report.exit_code(), 1);
    assert!(report.text(Format::Human).contains("recipe.toml:3:1: target: none of the bindings is for this target"));
    let missing = validate(&[example("nothing.toml")], &no_bindings());
    assert!(missing.text(Format::Human).contains("does not exist"));
    let empty = test_support::tempdir();
    assert_eq!(validate(&[empty.path().to_owned()], &no_bindings()).exit_code(), 1);
}

#[test]
fn rejects_fifos_and_deduplicates_syntax_errors() {
    let directory = test_support::tempdir();
    let (fifo, deeply_nested) = (directory.path().join("pipe.toml"), directory.path().join("deep.toml"));
    rustix::fs::mkfifoat(rustix::fs::CWD, &fifo, 0o600.into()).unwrap();
    std::fs::write(&deeply_nested, format!("a = {}", "[".repeat(500))).unwrap();
    for (path, expected) in [(fifo, "not a regular file"), (deeply_nested, "unclosed array")] {
        let output = validate(&[path], &no_bindings()).text(Format::Human);
        assert!(output.matches(expected).count() == 1 && output.lines().count() < 4, "{output}");
    }
}

#[test]
fn rejects_installed_bindings_that_other_users_can_write() {
    let directory = test_support::tempdir();
    let (bindings_dir, file) = (directory.path().to_owned(), directory.path().join("greeter.toml"));
    std::fs::copy(example("greeter/binding.toml"), &file).unwrap();
    let output =
        |path: &PathBuf, bindings_dir: &PathBuf| validate(std::slice::from_ref(path), bindings_dir).text(Format::Human);
    for (path, mode) in [(&file, 0o666), (&bindings_dir, 0o777)] {
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
        let expected_hint = format!("others may write {0}: `chmod go-w {0}`", path.display());
        for path in [&file, &bindings_dir] {
            assert!(output(path, &bindings_dir).contains(&expected_hint), "{}", output(path, &bindings_dir));
            assert!(output(path, &no_bindings()).ends_with("no problems\n"));
        }
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o700)).unwrap();
    }
    assert!(output(&bindings_dir, &bindings_dir).ends_with("no problems\n"));
}
