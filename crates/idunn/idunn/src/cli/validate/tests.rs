//! What `idunn validate` answers.

use super::{Format, validate};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

fn example(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("examples").join(path)
}

/// No bindings count.
fn nowhere() -> PathBuf {
    "/nonexistent".into()
}

#[test]
fn directories_and_files_are_read_and_compared() {
    let report = validate(&["greeter", "ledger", "website"].map(example), &nowhere());
    assert_eq!((report.exit_code(), report.files, report.plans.len()), (0, 6, 3), "{}", report.text(Format::Human));
    assert!(report.text(Format::Human).ends_with("6 files, no problems\n"));
    let json: serde_json::Value = serde_json::from_str(&report.text(Format::Json)).unwrap();
    assert_eq!((&json["valid"], &json["plans"][0]["target"]), (&true.into(), &"greeter".into()));
}

#[test]
fn what_is_wrong_is_said_with_a_failure() {
    let report = validate(&[example("greeter/recipe.toml"), example("ledger/binding.toml")], &nowhere());
    assert_eq!(report.exit_code(), 1);
    assert!(report.text(Format::Human).contains("recipe.toml:3:1: target: none of the bindings is for this target"));
    let missing = validate(&[example("nothing.toml")], &nowhere());
    assert!(missing.text(Format::Human).contains("is not there"));
    let empty = test_support::tempdir();
    assert_eq!(validate(&[empty.path().to_owned()], &nowhere()).exit_code(), 1);
}

#[test]
fn nobody_waits_for_a_pipe_and_open_brackets_are_told_once() {
    let directory = test_support::tempdir();
    let (pipe, deep) = (directory.path().join("pipe.toml"), directory.path().join("deep.toml"));
    rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, 0o600.into()).unwrap();
    std::fs::write(&deep, format!("a = {}", "[".repeat(500))).unwrap();
    for (path, expected) in [(pipe, "it is no regular file"), (deep, "unclosed array")] {
        let told = validate(&[path], &nowhere()).text(Format::Human);
        assert!(told.matches(expected).count() == 1 && told.lines().count() < 4, "{told}");
    }
}

#[test]
fn bindings_that_others_can_write_are_wrong_where_they_count() {
    let directory = test_support::tempdir();
    let (installed, file) = (directory.path().to_owned(), directory.path().join("greeter.toml"));
    std::fs::copy(example("greeter/binding.toml"), &file).unwrap();
    let told =
        |path: &PathBuf, installed: &PathBuf| validate(std::slice::from_ref(path), installed).text(Format::Human);
    for (path, mode) in [(&file, 0o666), (&installed, 0o777)] {
        std::fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
        let help = format!("others may write {0}: `chmod go-w {0}`", path.display());
        for path in [&file, &installed] {
            assert!(told(path, &installed).contains(&help), "{}", told(path, &installed));
            assert!(told(path, &nowhere()).ends_with("no problems\n"));
        }
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o700)).unwrap();
    }
    assert!(told(&installed, &installed).ends_with("no problems\n"));
}
