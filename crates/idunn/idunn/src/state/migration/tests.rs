//! Tests of state generations and of the migration staging directory.
//!
//! A generation is a version of a service's data format, recorded in a marker file in the data directory (state root).
//! `untouched` marks migration output that no service has written to. `data_transition` compares the configurations
//! (plans) of the deployed and the new release, and decides whether the new one keeps or migrates the data.

use super::{DataTransition, GenerationMarker, StagingDir, data_transition};
use crate::config::admission::admit;
use crate::config::document::Document;
use crate::config::plan::Plan;
use idunn_runtime::{Digest, Name};
use std::fs;

const RECIPE: &str = include_str!("../../../examples/ledger/recipe.toml");
const BINDING: &str = include_str!("../../../examples/ledger/binding.toml");

const MIGRATION: &str = r#"
[state.migration]
executable_artifact = "ledger"
from_generations = ["ledger-v1"]
to_generation = "ledger-v2"
arguments = [{ kind = "binding", name = "previous_state_root" }, { kind = "binding", name = "state_root" }]
"#;

/// Returns a plan with state in `directory`, and with a migration if `migrate_from` is given.
fn plan(generation: &str, directory: &str, migrate_from: Option<&str>) -> Plan {
    let migration = migrate_from.map_or("", |_| MIGRATION).replace("ledger-v2", generation);
    let recipe = RECIPE.replace("ledger-v1", generation) + &migration;
    let previous =
        migrate_from.map(|migrate_from| format!("previous_state_root = \"{migrate_from}\"\n")).unwrap_or_default();
    let binding = BINDING.replace("[workload]\n", &format!("[workload]\nstate_root = \"{directory}\"\n{previous}"));
    let recipe = Document::read("recipe.toml", recipe.as_bytes()).unwrap();
    admit(&recipe, &Document::read("binding.toml", binding.as_bytes()).unwrap()).unwrap()
}

/// Writes a generation marker.
fn write_marker(directory: &str, generation: &str, untouched: bool) {
    fs::create_dir_all(directory).unwrap();
    GenerationMarker { generation: generation.parse().unwrap(), untouched }.write(directory.as_ref()).unwrap();
}

#[test]
fn checks_the_state_generation() {
    let root = test_support::tempdir();
    let path = |name: &str| root.path().join(name).display().to_string();
    let [v1_dir, empty_dir, v3_dir, abandoned_dir] = ["v1", "empty", "v3", "abandoned"].map(path);
    let current = plan("ledger-v1", &v1_dir, None);
    write_marker(&v3_dir, "ledger-v3", false);
    write_marker(&abandoned_dir, "ledger-v2", true);
    for (current, generation, directory, migrate_from, expected) in [
        (Some(&current), "ledger-v1", &v1_dir, None, Ok(DataTransition::Keeps)),
        (Some(&current), "ledger-v2", &empty_dir, Some(&v1_dir), Ok(DataTransition::Migrates)),
        (Some(&current), "ledger-v2", &empty_dir, None, Ok(DataTransition::Keeps)),
        (Some(&current), "ledger-v2", &v1_dir, None, Err("v1 has ledger-v1: deploy a compatible release, or")),
        (Some(&current), "ledger-v2", &empty_dir, Some(&v3_dir), Err("v1, and not in `workload.previous_state_root`")),
        // An existing directory can be reused only with its own generation.
        (Some(&current), "ledger-v3", &v3_dir, None, Ok(DataTransition::Keeps)),
        (Some(&current), "ledger-v2", &v3_dir, None, Err("v3 has ledger-v3")),
        // Unused migration output is migrated again.
        (Some(&current), "ledger-v2", &abandoned_dir, Some(&v1_dir), Ok(DataTransition::Migrates)),
        (
            Some(&current),
            "ledger-v2",
            &abandoned_dir,
            None,
            Err("abandoned contains the migration output of an abandoned deployment"),
        ),
        // State can remain after its target was removed.
        (None, "ledger-v3", &v3_dir, Some(&v1_dir), Ok(DataTransition::Keeps)),
        (None, "ledger-v2", &v3_dir, None, Err("v3 has ledger-v3")),
        (None, "ledger-v1", &v1_dir, None, Ok(DataTransition::Keeps)),
        (None, "ledger-v2", &empty_dir, Some(&v1_dir), Err("is unknown: write its name to")),
        (
            None,
            "ledger-v2",
            &empty_dir,
            Some(&v3_dir),
            Err("has generation ledger-v3, but the migration accepts only ledger-v1"),
        ),
    ] {
        let result = data_transition(current, &plan(generation, directory, migrate_from.map(String::as_str)));
        match (result, expected) {
            (Err(error), Err(expected)) => assert!(error.contains(expected), "{error}"),
            (result, expected) => assert_eq!(result, expected.map_err(str::to_owned), "{generation} in {directory}"),
        }
    }
}

#[test]
fn rejects_invalid_markers() {
    let root = test_support::tempdir();
    let file = root.path().join(".idunn-generation");
    assert_eq!(GenerationMarker::read(root.path()).unwrap(), None);
    fs::write(&file, "../../x\n").unwrap();
    assert!(GenerationMarker::read(root.path()).unwrap_err().to_string().ends_with("is not a valid generation marker"));
    fs::remove_file(&file).unwrap();
    std::os::unix::fs::symlink("/etc/hostname", &file).unwrap();
    assert_eq!(
        GenerationMarker::read(root.path()).unwrap_err().raw_os_error(),
        Some(rustix::io::Errno::LOOP.raw_os_error())
    );
    let directory = root.path().display().to_string();
    let error = data_transition(None, &plan("ledger-v1", &directory, None)).unwrap_err();
    assert!(error.contains("cannot determine the generation"), "{error}");
}

#[test]
fn complete_output_moves_into_the_state_root() {
    let root = test_support::tempdir();
    let file = |name: &str| root.path().join(name);
    let generation: Name = "ledger-v2".parse().unwrap();
    let (first, second) =
        (StagingDir::of(root.path(), &Digest::of("1")), StagingDir::of(root.path(), &Digest::of("2")));
    fs::create_dir(file("lost+found")).unwrap();
    StagingDir::check(root.path()).unwrap();
    assert!(first.create().unwrap());
    fs::write(first.path().join("journal"), "half").unwrap();

    // The next migration discards the partial output.
    StagingDir::clear(root.path()).unwrap();
    assert!(second.create().unwrap());
    assert!(!first.path().exists());
    fs::create_dir(second.path().join("more")).unwrap();
    // A migration that copies everything also copies the old marker.
    write_marker(&second.path().display().to_string(), "ledger-v1", false);
    fs::write(second.path().join("journal"), "whole").unwrap();
    assert!(!second.is_complete().unwrap());
    // Simulate a commit that was interrupted after it had marked the output as complete by renaming it.
    fs::rename(second.path(), format!("{}-whole", second.path().display())).unwrap();
    assert!(second.is_complete().unwrap());
    assert!(second.commit(&generation).unwrap());
    assert!(second.commit(&generation).unwrap(), "committing should be idempotent");
    assert_eq!(fs::read_to_string(file("journal")).unwrap(), "whole");
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 4);
    let marker = GenerationMarker { generation, untouched: true };
    assert_eq!(GenerationMarker::read(root.path()).unwrap(), Some(marker.clone()));

    // The output can be discarded until a service has written to it.
    assert!(!first.create().unwrap(), "committed output should stay until it is cleared");
    StagingDir::clear(root.path()).unwrap();
    assert!(first.create().unwrap());
    assert!(!file("journal").exists());
    GenerationMarker { untouched: false, ..marker }.write(root.path()).unwrap();
    StagingDir::clear(root.path()).unwrap();
    assert!(!first.create().unwrap());
    assert!(StagingDir::check(root.path()).unwrap_err().to_string().contains("already contains state"));
}

#[test]
fn commit_does_not_overwrite_existing_files() {
    let root = test_support::tempdir();
    let staging = StagingDir::of(root.path(), &Digest::of("1"));
    assert!(staging.create().unwrap());
    fs::write(staging.path().join("journal"), "whole").unwrap();
    fs::write(root.path().join("journal"), "early").unwrap();
    assert!(!staging.commit(&"ledger-v2".parse().unwrap()).unwrap());
    assert_eq!(fs::read_to_string(root.path().join("journal")).unwrap(), "early");
    staging.remove().unwrap();
    assert_eq!(fs::read_dir(root.path()).unwrap().count(), 2, "the journal and the marker should remain");
}
